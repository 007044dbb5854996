//! The pages as a browser sees them, mounted in an app.

mod actions;
mod attention;
mod consumers;
mod contents;
mod controls;
mod finding;
mod limits;
mod workflows;

use std::time::Duration;

use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{
    Clock, JobError, LocalName, Name, Queue, QueueOptions, StepOptions, Store, StoredFailure, Task, Worker,
    WorkflowContext, engine,
};
use esker_dashboard::{SignIn, pages};
use serde::{Deserialize, Serialize};
use tower_service::Service as _;

/// A name that needs escaping both in HTML and in a query.
const ODD: &str = "<b>a&b/\"?";
const ODD_QUERY: &str = "?queue=%3Cb%3Ea%26b%2F%22%3F";

struct Browser {
    app: Router,
    cookie: String,
    /// The latest redirect.
    location: String,
}

impl Browser {
    /// Sends a request, which is a POST if it has a form. Returns the status, and the page, or else the redirect without its notice.
    async fn send(&mut self, query: &str, form: Option<&str>, headers: &[(&str, &str)]) -> (u16, String) {
        let mut request = Request::builder()
            .uri(format!("/jobs{query}"))
            .method(if form.is_some() { "POST" } else { "GET" });
        for (name, value) in [("cookie", self.cookie.as_str()), ("host", "app.test")]
            .iter()
            .chain(headers)
        {
            request = request.header(*name, *value);
        }
        let request = request
            .body(Body::from(form.unwrap_or_default().to_owned()))
            .expect("a request");

        let (head, body) = self.app.call(request).await.expect("an answer").into_parts();
        let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(cookie) = text("set-cookie") {
            // The newest cookie of a name comes first.
            self.cookie = format!(
                "other=1; {}; {}",
                cookie.split(';').next().unwrap_or_default(),
                self.cookie
            );
        }
        let body = String::from_utf8_lossy(&to_bytes(body, usize::MAX).await.expect("a body")).into_owned();
        self.location = text("location").map_or_default(str::to_owned);
        let page = text("location").map(|link| {
            link.split("notice=")
                .next()
                .unwrap_or_default()
                .trim_end_matches('&')
        });
        (head.status.as_u16(), page.map_or(body, str::to_owned))
    }

    fn new(app: Router) -> Self {
        Self {
            app,
            cookie: String::new(),
            location: String::new(),
        }
    }

    /// Sends a form from a page, and asserts that the next page has these texts.
    async fn submits(&mut self, query: &str, form: &str, texts: &[&str]) -> String {
        let (status, answer) = self.send(query, Some(form), &[]).await;
        assert_eq!(status, 303, "{answer}");
        self.sees(&self.location.clone(), texts).await
    }

    /// The fields that a browser sends for the first button with this label on a page.
    async fn form(&mut self, query: &str, label: &str) -> String {
        let page = self.send(query, None, &[]).await.1;
        let (before, _) = page
            .split_once(&format!(">{label}</button>"))
            .expect("the button");
        let (_, form) = before.rsplit_once("<form").expect("its form");
        let fields = form.split('<').filter_map(|tag| {
            let attribute = |name: &str| tag.split_once(&format!(" {name}=\""))?.1.split('"').next();
            let is_sent = attribute("type") != Some("checkbox") || tag.contains(" checked");
            let value = attribute("value").unwrap_or_default().replace(' ', "+");
            is_sent.then_some(format!("{}={value}", attribute("name")?))
        });
        fields.collect::<Vec<_>>().join("&")
    }

    /// Returns a page, and asserts that it has these texts and no unescaped `<b>`.
    async fn sees(&mut self, query: &str, texts: &[&str]) -> String {
        let (status, page) = self.send(query, None, &[]).await;
        assert!(status == 200 && !page.contains("<b>"), "{status} {page}");
        for text in texts {
            assert!(page.contains(text), "{text} in {page}");
        }
        page
    }

    async fn presses(&mut self, form: &str) -> u16 {
        self.send("", Some(form), &[("sec-fetch-site", "same-origin")])
            .await
            .0
    }
}

/// Returns a new store, one of its queues, and a browser that has signed in. On the way, it checks the sign-in.
async fn open(name: &str) -> (Store, Queue, Browser) {
    let store = Store::new(MemoryEngine::open(Options {
        clock: Clock::manual(1000),
    }));
    let sign_in = SignIn::new().expect("a key");
    let app = Router::new().nest("/jobs", sign_in.guard(pages(store.clone())));
    let mut browser = Browser::new(app);

    assert_eq!(browser.send("", None, &[]).await.0, 403);
    assert_eq!(browser.send("?key=00", None, &[]).await.0, 403);
    assert_eq!(browser.presses("action=pause&name=mails").await, 403);
    assert_eq!(
        browser.send(&sign_in.query(), None, &[]).await,
        (303, "?".to_owned())
    );
    (
        store.clone(),
        store.queue(name, QueueOptions::default()).expect("a queue"),
        browser,
    )
}

/// Returns a store with a manual clock, and a browser for its pages and metrics, which have no sign-in.
fn open_with_clock() -> (Store, Clock, Browser) {
    let clock = Clock::manual(1000);
    let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
    let browser = Browser::new(
        Router::new()
            .nest("/jobs/metrics", esker_dashboard::metrics(store.clone()))
            .nest("/jobs", pages(store.clone())),
    );
    (store, clock, browser)
}

/// A workflow whose step `ship` fails. The variant says how the handler reacts.
#[derive(Serialize, Deserialize)]
enum Order {
    GiveUp,
    Refund,
    SleepAndGiveUp,
    UseCourier,
}

impl Task for Order {
    const QUEUE: &'static str = "orders";
}

/// The state says whether `ship` has been repaired.
async fn fulfil(order: Order, job: WorkflowContext<bool>) -> Result<(), JobError> {
    job.step("charge", || async { Ok(()) }).await?;

    let is_repaired = *job.state();
    let ship = || async move { is_repaired.then_some(()).ok_or(JobError::retry("<b>no truck")) };
    let options = StepOptions::new()
        .max_attempts(3)
        .backoff_base(Duration::from_mins(1));
    let Err(error) = job.step_with("ship", options, ship).await else {
        return Err(JobError::fail("a later bug"));
    };

    match order {
        Order::GiveUp => {}
        Order::Refund => job.step("<b>refund", || async { Ok(()) }).await?,
        Order::SleepAndGiveUp => job.sleep("rest", Duration::from_mins(1)).await?,
        Order::UseCourier => {
            job.step("courier", || async { Ok(()) }).await?;
            return Err(JobError::fail("a later bug"));
        }
    }
    Err(error.into())
}

async fn run_until_dead(store: &Store, id: i64, is_repaired: bool) {
    let worker = Worker::with_state(store, is_repaired).workflow(fulfil);
    let queue = store.inspected_queue("orders").expect("a queue");
    loop {
        worker.run_ready().await.expect("a run");
        if !queue.run_now(id).await.expect("an answer") {
            break;
        }
    }
}

async fn dead_order(store: &Store, order: Order) -> i64 {
    let orders = store.tasks::<Order>().expect("a queue");
    let id = orders.enqueue(order).await.expect("an id");
    run_until_dead(store, id, false).await;
    id
}

async fn count_dead(store: &Store) -> u64 {
    store.inspect().await.expect("an inspection").queues[0].dead
}

async fn add_dead_job(queue: &Queue) {
    queue.enqueue("x").await.expect("an id");
    let job = queue.claim_one("w").await.expect("a claim").expect("a job");
    assert!(job.fail(Some("down")).await.expect("an answer"));
}

/// Stores a failure of the consumer `c` at the first two of three events, as a worker does.
async fn add_failing_consumer(store: &Store, name: &str) {
    let stream = store.stream(name).expect("a stream");
    stream.publish_batch(["poison"; 3]).await.expect("offsets");
    stream.save_offset("c", 0).await.expect("an offset");

    let failure = StoredFailure {
        saved_offset: 0,
        json: format!(
            r#"{{"stream":"{name}","consumer":"c","first_offset":1,"last_offset":2,"attempt":4,"error":"{name} is down"}}"#
        ),
    };
    let consumer = LocalName::new("c").expect("a name");
    let storing = engine(store).set_consumer_failure(Name::trusted(name), consumer, Some(failure));
    storing.await.expect("a write");
}
