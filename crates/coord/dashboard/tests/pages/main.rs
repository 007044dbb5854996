//! The pages as a browser sees them, mounted in an app.

mod actions;
mod finding;
mod limits;

use std::time::Duration;

use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{
    Activity, Clock, JobError, LocalName, Name, NewJob, Queue, QueueOptions, SettingsChange, Start,
    StepOptions, Store, StoredFailure, Task, Worker, WorkflowContext, decline, engine,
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

#[tokio::test]
async fn ci_04_the_pages_show_all_of_a_store_and_its_text_stays_text() {
    let (store, queue, mut browser) = open(ODD).await;
    queue.keep_journal(true).await.unwrap();
    let id = queue.enqueue(ODD).await.unwrap();
    let handler = async |job: &esker_coord_runtime::Attempt| {
        job.step("<b>charge", async || Ok("<b>paid".to_owned())).await?;
        Err(JobError::fail("<b>no stock"))
    };
    queue.work_ready(handler).await.unwrap();
    queue
        .enqueue_batch((0..51).map(|n| NewJob::new(format!("later {n}")).start(Start::After(60))))
        .await
        .unwrap();
    let stream = store.stream("orders").unwrap();
    stream.publish_batch(["1", "2", "3", "4"]).await.unwrap();
    stream.save_offset("<b>billing", 1).await.unwrap();
    stream.trim_to(3).await.unwrap();
    let _lock = store.try_lock("printer", "<b>ann", 90).await.unwrap();
    store
        .schedule("nightly", "@every 1d", "reports", "{}")
        .await
        .unwrap();

    browser
        .sees(
            "",
            &[
                ODD_QUERY,
                "billing",
                "3<span class=\"alarm\"> (2 trimmed)",
                "printer",
                "1 min 30 s",
                "@every 1d",
            ],
        )
        .await;
    browser
        .sees(
            &format!("{ODD_QUERY}&state=dead"),
            &["no stock", "Retry all", "51 scheduled"],
        )
        .await;
    browser
        .sees(
            &format!("{ODD_QUERY}&job={id}"),
            &["&lt;b&gt;charge", "&lt;b&gt;paid", "<td>processing", "<td>dead"],
        )
        .await;
    let first = browser
        .sees(ODD_QUERY, &["later 49", &format!("after={}", id + 50)])
        .await;
    let second = browser
        .sees(&format!("{ODD_QUERY}&after={}", id + 50), &["later 50"])
        .await;
    assert!(!first.contains("later 50") && !second.contains("Next page"));
    for (query, status) in [
        ("?queue=typo", 404),
        ("?queue=%00", 400),
        ("?queue=a&job=x", 400),
        ("?queue=a&job=1", 404),
    ] {
        assert_eq!(browser.send(query, None, &[]).await.0, status, "{query}");
    }
}

#[tokio::test]
async fn ci_04_an_operator_pauses_retries_and_cancels_but_another_site_does_not() {
    let (store, queue, mut browser) = open("mails").await;
    let id = queue.enqueue("welcome").await.unwrap();
    queue
        .work_ready(async |_| Err(JobError::fail("down")))
        .await
        .unwrap();
    store
        .schedule("nightly", "@every 1d", "mails", "{}")
        .await
        .unwrap();

    for from in [
        ("sec-fetch-site", "same-site"),
        ("origin", "http://app.test:81"),
        ("origin", "null"),
    ] {
        assert_eq!(
            browser.send("", Some("action=pause&name=mails"), &[from]).await.0,
            403
        );
    }
    assert!(!queue.settings().await.unwrap().paused);

    let paused = browser
        .send(
            "?queue=mails",
            Some("action=pause&name=mails"),
            &[("origin", "http://app.test")],
        )
        .await;
    assert_eq!(
        (paused, queue.settings().await.unwrap().paused),
        ((303, "?queue=mails".to_owned()), true)
    );

    assert_eq!(browser.presses("action=pause_schedule&name=nightly").await, 303);
    assert!(
        store
            .controls()
            .await
            .unwrap()
            .paused_schedules
            .contains("nightly")
    );

    for (action, notice) in [
        ("cancel", "Nothing was changed"),
        ("retry", "Retried job 1."),
        ("retry", "Nothing was changed"),
        ("cancel", "Cancelled job 1."),
    ] {
        browser
            .submits("", &format!("action={action}&name=mails&job={id}"), &[notice])
            .await;
    }
    assert_eq!(browser.presses("action=explode&name=mails&job=1").await, 400);
    assert_eq!(queue.get_job(id).await.unwrap(), None);
}

#[tokio::test]
async fn ci_04_cancelling_and_deleting_ask_first() {
    let (_store, queue, mut browser) = open("mails").await;
    queue.enqueue("old").await.unwrap();
    queue
        .work_ready(async |_| Err(JobError::fail("down")))
        .await
        .unwrap();
    let id = queue.enqueue("welcome").await.unwrap();

    let list = browser.send("?queue=mails&state=ready", None, &[]).await.1;
    assert!(
        list.contains("ask=cancel") && !list.contains("value=\"cancel\""),
        "{list}"
    );

    for (query, shown, form) in [
        (
            format!("?queue=mails&job={id}&ask=cancel"),
            "welcome",
            format!("action=cancel&name=mails&job={id}"),
        ),
        (
            "?queue=mails&ask=delete".into(),
            "<b>1</b>",
            "action=delete&name=mails".into(),
        ),
    ] {
        let page = browser.send(&query, None, &[]).await.1;
        assert!(
            page.contains(shown) && page.contains("cannot be undone"),
            "{page}"
        );
        assert_eq!(
            browser.send(&query, Some(&form), &[]).await,
            (303, "?queue=mails".into())
        );
    }
    assert!(
        queue
            .jobs(esker_coord_runtime::JobPage::default())
            .await
            .unwrap()
            .is_empty()
    );
    assert_eq!(queue.purge_dead().await.unwrap(), 0);
}

#[tokio::test]
async fn ci_18_a_long_bulk_action_leads_to_its_progress() {
    for (action, count, notice) in [
        ("delete", 2000, None),
        ("delete", 2001, Some("Finished: 2,001 deleted.")),
        ("retry", 2001, Some("Finished: 2,001 retried.")),
    ] {
        let clock = Clock::manual(1000);
        let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
        let queue = store.inspected_queue("q").unwrap();
        queue
            .enqueue_batch(vec![NewJob::new("x").expires_in(Duration::from_secs(1)); count])
            .await
            .unwrap();
        clock.advance(1);
        queue.sweep_expired().await.unwrap();
        let mut browser = Browser::new(Router::new().nest("/jobs", pages(store)));

        // The memory engine never yields, so the task has ended when the request continues.
        let form = format!("action={action}&name=q");
        let (status, next) = browser.send("?queue=q", Some(&form), &[]).await;
        assert_eq!((status, next.contains("progress=")), (303, notice.is_some()));
        browser.sees(&next, notice.as_slice()).await;
        browser
            .sees("?queue=q&progress=0", &["The progress is unknown", ">0 dead"])
            .await;
    }
}

#[tokio::test]
async fn ci_18_a_bulk_action_continues_after_its_request_is_dropped() {
    let (store, queue, _) = open("q").await;
    add_dead_job(&queue).await;

    // The first poll starts the operation's task, which cannot run before this test yields.
    tokio::select! {
        biased;
        _ = esker_dashboard::internal::act(&store, b"action=delete&name=q", "") => panic!("no task was started"),
        () = std::future::ready(()) => {}
    }
    assert_eq!(count_dead(&store).await, 1);

    tokio::task::yield_now().await;
    assert_eq!(count_dead(&store).await, 0);
}

#[tokio::test]
async fn ci_04_saving_the_form_as_it_is_changes_no_setting() {
    let (_store, queue, mut browser) = open("mails").await;
    queue.enqueue("welcome").await.unwrap();
    let durations = [
        1,
        59,
        60,
        61,
        90,
        3599,
        3600,
        5400,
        86_399,
        86_400,
        86_401,
        36 * 3600,
        45 * 86_400,
    ];
    // Each field gets each duration, and no two fields have the same.
    let changes = (0..durations.len()).map(|round| {
        let duration = |field: usize| Duration::from_secs(durations[(round + field) % durations.len()]);
        SettingsChange::new()
            .concurrency(1234)
            .fair(round % 2 == 0)
            .rate_per(5678, duration(0))
            .keep_done(duration(1))
            .keep_dead(duration(2))
            .keep_journal(duration(3))
    });
    for change in std::iter::once(SettingsChange::new()).chain(changes) {
        queue.configure(change).await.unwrap();
        let before = queue.settings().await.unwrap();
        let form = browser.form("?queue=mails", "Save").await;
        assert_eq!(browser.presses(&form).await, 303, "{form}");
        assert_eq!(queue.settings().await.unwrap(), before, "{form}");
    }
}

#[tokio::test]
async fn ci_04_the_overview_explains_an_empty_column_of_done_jobs() {
    const LEGEND: &str = "counts the done jobs that a queue keeps";
    let (_store, queue, mut browser) = open("mails").await;
    queue.enqueue("x").await.unwrap();
    browser.sees("", &[LEGEND]).await;

    queue
        .configure(SettingsChange::new().keep_done(Duration::from_mins(1)))
        .await
        .unwrap();
    assert!(!browser.sees("", &["state=done"]).await.contains(LEGEND));
}

#[tokio::test]
async fn ci_12_the_pages_list_workers_and_warn_of_a_queue_without_one() {
    const WARNING: &str = "No known worker serves";
    let (store, queue, mut browser) = open("mails").await;
    queue.enqueue("x").await.unwrap();
    for page in ["", "?queue=mails"] {
        browser.sees(page, &[WARNING]).await;
    }
    queue.pause().await.unwrap();
    assert!(!browser.sees("", &[]).await.contains(WARNING));
    queue.resume().await.unwrap();
    let worker = r#"{"name":"<b>one","queues":["mails","sms"],"slots":4}"#;
    engine(&store).register_worker(1, worker.into()).await.unwrap();
    let page = browser
        .sees("", &["&lt;b&gt;one", "mails, sms", ">unknown<"])
        .await;
    assert!(!page.contains(WARNING));

    let worker = r#"{"name":"two","host":"<b>web-2","queues":["sms"],"slots":4}"#;
    engine(&store).register_worker(2, worker.into()).await.unwrap();
    browser.sees("", &["&lt;b&gt;web-2"]).await;
}

#[tokio::test]
async fn cj_26_the_page_of_a_job_has_its_progress() {
    let (_store, queue, mut browser) = open("mails").await;
    queue.enqueue("x").await.unwrap();
    let held = queue.claim_one("w").await.unwrap().unwrap();
    held.report("<b>3 of 7").await.unwrap();
    browser.sees("?queue=mails&job=1", &["Progress", "3 of 7"]).await;
}

#[tokio::test]
async fn work_22_a_job_of_django_links_to_the_jobs_of_its_task() {
    let (_store, queue, mut browser) = open("default").await;
    let mail = r#"{"task":"shop.mail","args":["<b>"],"kwargs":{}}"#;
    let id = queue.enqueue(mail).await.unwrap();
    let longer = r#"{"task":"shop.mail_all","args":[],"kwargs":{}}"#;
    queue.enqueue(longer).await.unwrap();
    queue.enqueue(r#"{"task":"other","size":1}"#).await.unwrap();

    let link = r#"<a href="?search=%22shop.mail%22">shop.mail</a>"#;
    let all = browser
        .sees("?search=task", &[link, ">shop.mail_all</a>", "&quot;other&quot;"])
        .await;
    assert!(!all.contains(">other</a>"));
    let same_task = browser.sees("?search=%22shop.mail%22", &[link]).await;
    assert!(!same_task.contains("mail_all"));
    browser.sees(&format!("?queue=default&job={id}"), &[link]).await;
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

/// The colours of a timeline's entries.
fn tones(page: &str) -> Vec<&str> {
    let classes = page
        .split("<li class=\"")
        .skip(1)
        .filter_map(|rest| rest.split('"').next());
    classes.map(str::trim).filter(|class| *class != "small").collect()
}

#[tokio::test]
async fn ci_15_a_step_is_one_entry_with_its_attempts() {
    const PAGE: &str = "?queue=orders&job=1";
    let (store, queue, mut browser) = open("orders").await;
    let id = store
        .tasks::<Order>()
        .unwrap()
        .enqueue(Order::GiveUp)
        .await
        .unwrap();
    Worker::with_state(&store, false)
        .workflow(fulfil)
        .run_ready()
        .await
        .unwrap();

    let reason = "The step &quot;ship&quot; has failed once, and runs again at";
    browser.sees("?queue=orders", &[reason]).await;
    let page = browser
        .sees(PAGE, &[reason, "retrying after 1 failed attempt<", "Run now"])
        .await;
    assert_eq!(tones(&page), ["good", "warn"]);

    run_until_dead(&store, id, false).await;
    let page = browser
        .sees(PAGE, &["failed after 3 attempts", "Attempt 3"])
        .await;
    assert_eq!(tones(&page), ["good", "bad"]);
    assert_eq!(page.matches("&lt;b&gt;no truck</div>").count(), 3);
    for encoding in ["(attempt", "(back-off", "(failed)", "(fatal)"] {
        assert!(!page.contains(encoding), "{encoding} in {page}");
    }

    assert!(queue.redrive(id).await.unwrap());
    browser.sees(PAGE, &["retrying after 3 failed attempts"]).await;
    run_until_dead(&store, id, true).await;
    let page = browser
        .sees(PAGE, &["saved after 3 failed attempts", "died, and was retried"])
        .await;
    assert_eq!(tones(&page), ["good", "good"]);
}

#[tokio::test]
async fn ci_15_a_page_has_the_latest_ten_attempts_with_their_times() {
    let (store, queue, mut browser) = open("orders").await;
    let id = dead_order(&store, Order::GiveUp).await;
    for _ in 0..3 {
        assert!(queue.redrive(id).await.unwrap());
        run_until_dead(&store, id, false).await;
    }

    let shown = [">Attempt 3<", ">Attempt 12<", "These are the latest attempts"];
    let page = browser.sees("?queue=orders&job=1", &shown).await;
    let attempt = "no truck</div><span class=\"small\">1970-01-01 00:16:40 UTC";
    assert_eq!(page.matches(attempt).count(), 10);
}

#[tokio::test]
async fn cp_17_the_page_of_a_job_warns_of_a_changed_workflow() {
    let (store, queue, mut browser) = open("orders").await;
    let id = dead_order(&store, Order::GiveUp).await;
    assert!(queue.redrive(id).await.unwrap());
    let renamed =
        Worker::new(&store).workflow(async |_: Order, job| job.sleep("<b>new", Duration::MAX).await);
    renamed.run_ready().await.unwrap();

    let warning = [
        "new step &quot;&lt;b&gt;new&quot;",
        "saved step &quot;charge&quot;",
    ];
    let page = browser.sees("?queue=orders&job=1", &warning).await;
    assert!(!page.contains("(changed)"), "{page}");
}

#[tokio::test]
async fn ci_16_each_retry_asks_first_if_a_step_ran_after_the_failed_one() {
    const WARNING: &str = "The step &quot;&lt;b&gt;refund&quot; finished after &quot;ship&quot; had failed.";
    let (store, _queue, mut browser) = open("orders").await;
    let id = dead_order(&store, Order::Refund).await;

    for query in ["?queue=orders", "?queue=orders&job=1", "?search=Refund"] {
        let page = browser.sees(query, &["value=\"retry_or_ask\""]).await;
        assert!(!page.contains("value=\"retry\""), "{page}");
    }
    for query in ["?queue=orders&job=1", "?queue=orders&job=1&ask=retry&step=ship"] {
        browser.sees(query, &[WARNING]).await;
    }

    browser
        .send("", Some("action=retry_or_ask&name=orders"), &[])
        .await;
    assert_eq!(count_dead(&store).await, 1, "a retry of all jobs leaves it out");

    // In the second round, the refund is older than the step's latest attempts.
    for job in ["&job=1"; 2] {
        let press = format!("action=retry_or_ask&name=orders{job}");
        let (_, question) = browser.send("", Some(&press), &[]).await;
        browser.sees(&question, &[WARNING, "value=\"retry\""]).await;
        assert_eq!(count_dead(&store).await, 1);

        let confirm = format!("action=retry&name=orders{job}");
        let answer = browser.send(&question, Some(&confirm), &[]).await;
        assert_eq!(answer, (303, format!("?queue=orders{job}")));
        assert_eq!(count_dead(&store).await, 0);
        run_until_dead(&store, id, false).await;
    }
}

#[tokio::test]
async fn ci_16_other_retries_need_no_question() {
    for order in [Order::GiveUp, Order::SleepAndGiveUp, Order::UseCourier] {
        let (store, _queue, mut browser) = open("orders").await;
        let is_handled = matches!(order, Order::UseCourier);
        dead_order(&store, order).await;

        // Only a retry from a handled step runs it again.
        let question = browser.sees("?queue=orders&job=1&ask=retry&step=ship", &[]).await;
        assert_eq!(question.contains("finished after"), is_handled);

        assert_eq!(
            browser.presses("action=retry_or_ask&name=orders&job=1").await,
            303
        );
        assert_eq!(count_dead(&store).await, 0);
    }
}

#[tokio::test]
async fn cj_64_the_overview_shows_a_blocked_serial_key() {
    let (_store, queue, mut browser) = open("orders").await;
    queue
        .enqueue(NewJob::new("x").serial("<order 7>", 1))
        .await
        .unwrap();
    queue
        .claim_one("w")
        .await
        .unwrap()
        .unwrap()
        .fail(None)
        .await
        .unwrap();
    browser
        .sees("", &["blocks the serial key <code>&lt;order 7&gt;"])
        .await;
}

async fn add_dead_job(queue: &Queue) {
    queue.enqueue("x").await.expect("an id");
    let job = queue.claim_one("w").await.expect("a claim").expect("a job");
    assert!(job.fail(Some("down")).await.expect("an answer"));
}

#[tokio::test]
async fn ci_21_the_pages_and_the_metrics_show_a_job_that_waits_for_another_worker() {
    let (store, clock, mut browser) = open_with_clock();
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    queue.enqueue("x").await.unwrap();
    assert!(!browser.sees("", &[]).await.contains("refused"));

    for seconds in [0, 90] {
        clock.advance(seconds);
        let refuse =
            async |job: &esker_coord_runtime::Attempt| Err(decline(job, "<b>no task", 3600).unwrap());
        queue.work_ready(refuse).await.unwrap();
        browser.sees("", &[">refused<"]).await;
    }
    let notice = "Job 1 has waited 1 min 30 s for a worker that can run it: &lt;b&gt;no task";
    browser.sees("?queue=q", &[notice]).await;
    browser
        .sees(
            "/metrics",
            &["esker_queue_oldest_ready_seconds{queue=\"q\"} 90\n"],
        )
        .await;

    // The metric has the longer of the two waits.
    for (ready_for, expected) in [(89, 90), (91, 91)] {
        let job = NewJob::new("x").start(Start::At(clock.now() - ready_for));
        queue.enqueue(job).await.unwrap();
        browser.app = Router::new().nest("/jobs", esker_dashboard::metrics(store.clone()));
        let sample = format!("esker_queue_oldest_ready_seconds{{queue=\"q\"}} {expected}\n");
        browser.sees("", &[&sample]).await;
    }
}

#[tokio::test]
async fn ci_17_the_overview_has_charts_and_puts_queues_that_need_attention_first() {
    let (store, _queue, mut browser) = open("a-fine").await;
    let queue = |name| store.queue(name, QueueOptions::default()).unwrap();
    for (name, waited) in [
        ("a-fine", 299),
        ("b-paused", 300),
        ("c-behind", 300),
        ("e-failing", 0),
        ("f-unserved", 0),
    ] {
        let job = NewJob::new("x").start(Start::At(1000 - waited));
        queue(name).enqueue(job).await.unwrap();
    }
    queue("b-paused").pause().await.unwrap();
    add_dead_job(&queue("d-dead")).await;
    for (name, done) in [("a-fine", 10), ("e-failing", 9)] {
        let activity = Activity::new(done, 1, 0);
        engine(&store)
            .add_activity(Name::trusted(name), activity)
            .await
            .unwrap();
    }
    let worker = r#"{"name":"w","queues":["a-fine","c-behind","e-failing"],"slots":1}"#;
    engine(&store).register_worker(1, worker.into()).await.unwrap();

    let page = browser.sees("", &[]).await;
    let rows: Vec<_> = page.split("<td class=\"queue-name\">").skip(1).collect();
    let expected = [
        ("f-unserved", ">no worker<"),
        ("e-failing", "9 done, 1 failed"),
        ("d-dead", ">dead jobs<"),
        ("c-behind", ">behind<"),
        ("b-paused", ">paused<"),
        ("a-fine", "10 done, 1 failed"),
    ];
    assert_eq!(rows.len(), expected.len());
    for (row, (name, text)) in rows.into_iter().zip(expected) {
        assert!(row.contains(name) && row.contains(text), "{name} in {row}");
        assert_eq!(
            row.matches("badge").count(),
            usize::from(name != "a-fine"),
            "{row}"
        );
        assert_eq!(
            row.contains("<rect class=\"failed\""),
            text.contains("1 failed"),
            "{row}"
        );
    }
}

#[tokio::test]
async fn ci_17_a_queue_is_ranked_by_its_worst_concern() {
    let (store, _, mut browser) = open_with_clock();
    let queue = |name| store.queue(name, QueueOptions::default()).unwrap();
    let refuse = async |job: &esker_coord_runtime::Attempt| Err(decline(job, "no task", 3600).unwrap());

    for name in ["a-failing", "b-refused", "c-unserved"] {
        add_dead_job(&queue(name)).await;
        let failure = Activity::new(0, 1, 0);
        engine(&store)
            .add_activity(Name::trusted(name), failure)
            .await
            .unwrap();
    }
    for name in ["b-refused", "c-unserved"] {
        queue(name).enqueue("x").await.unwrap();
        queue(name).work_ready(refuse).await.unwrap();
    }
    queue("c-unserved").enqueue("x").await.unwrap();

    let page = browser.sees("", &[]).await;
    let positions = ["c-unserved", "b-refused", "a-failing"].map(|name| page.find(name).unwrap());
    assert!(positions.is_sorted(), "{page}");
}

#[tokio::test]
async fn ci_17_a_failure_marks_its_queue_for_ten_minutes_and_is_charted_for_an_hour() {
    let (store, clock, mut browser) = open_with_clock();
    add_dead_job(&store.queue("q", QueueOptions::default()).unwrap()).await;
    let failure = Activity::new(0, 1, 0);
    engine(&store)
        .add_activity(Name::trusted("q"), failure)
        .await
        .unwrap();

    for (minutes, is_failing, is_charted) in [
        (9, true, true),
        (10, false, true),
        (59, false, true),
        (60, false, false),
    ] {
        clock.set(1000 + 60 * minutes);
        let page = browser.sees("", &[]).await;
        assert_eq!(page.contains(">failing<"), is_failing, "{minutes}");
        assert_eq!(page.contains("0 done, 1 failed"), is_charted, "{minutes}");
        assert_eq!(page.contains("<rect class=\"failed\""), is_charted, "{minutes}");
    }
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

#[tokio::test]
async fn ci_24_each_failure_has_its_error_but_no_event_until_it_is_narrowed() {
    let (store, _, mut browser) = open_with_clock();
    for name in ["first", "second"] {
        add_failing_consumer(&store, name).await;
    }

    let page = browser
        .sees("", &["first is down", "second is down", "at events 1 to 2"])
        .await;
    assert!(!page.contains("poison") && !page.contains("skip="), "{page}");
}

#[tokio::test]
async fn ci_23_the_metrics_have_the_lag_and_the_failures_of_a_consumer() {
    let (store, clock, mut browser) = open_with_clock();
    add_failing_consumer(&store, "s").await;
    clock.advance(7);

    for (metric, value) in [("lag_events", 3), ("lag_seconds", 7), ("failed_attempts", 4)] {
        let sample = format!("esker_consumer_{metric}{{stream=\"s\",consumer=\"c\"}} {value}\n");
        browser.sees("/metrics", &[&sample]).await;
    }
}

#[tokio::test]
async fn ci_24_a_failing_event_is_shown_with_its_error_and_skipped_after_a_question() {
    let (store, _, mut browser) = open("mails").await;
    let stream = store.stream(ODD).unwrap();
    stream.publish_batch(["fine", "<b>poison", "fine"]).await.unwrap();
    let worker = Worker::new(&store).consumer(ODD, "<b>billing", async |batch| {
        if batch.events().iter().any(|event| event.offset == 2) {
            return Err(JobError::retry("<b>no such user"));
        }
        Ok(batch.save().await?)
    });
    worker.run_ready().await.unwrap();

    let page = ODD_QUERY.replace("queue", "stream");
    let question = format!("{page}&consumer=%3Cb%3Ebilling&skip=2");
    for query in ["", &page] {
        let link = question.replace('&', "&amp;");
        browser
            .sees(query, &["at event 2.", "no such user", "poison", &link])
            .await;
    }
    browser.sees(&question, &["Skip event 2 of", "poison"]).await;
    assert_eq!(stream.get_offset("<b>billing").await.unwrap(), 1);

    let form = |offset| {
        format!(
            "action=skip&name={}&consumer=%3Cb%3Ebilling&offset={offset}",
            &ODD_QUERY[7..]
        )
    };
    for (offset, notice) in [
        (3, "Nothing was changed"),
        (2, "has skipped event 2"),
        (2, "Nothing was changed"),
    ] {
        browser.submits("", &form(offset), &[notice]).await;
    }
    assert_eq!(stream.get_offset("<b>billing").await.unwrap(), 2);
    assert!(!browser.sees("", &[]).await.contains("no such user"));
    assert_eq!(browser.send("?stream=unknown", None, &[]).await.0, 404);
}

#[tokio::test]
async fn ci_22_the_overview_shows_the_hundred_queues_that_most_need_attention() {
    let (store, _, mut browser) = open("mails").await;
    for number in 0..150 {
        let queue = store
            .queue(&format!("task-{number:03}"), QueueOptions::default())
            .unwrap();
        let id = queue.enqueue("hello").await.unwrap();
        if number < 149 {
            assert!(queue.cancel(id).await.unwrap());
        }
    }
    let rows = |page: &str| page.matches(r#"<tr data-key="task-"#).count();

    let overview = browser
        .sees("", &["task-149<", "task-098<", "All 150 queues"])
        .await;
    assert_eq!(rows(&overview), 100);
    let first = browser
        .sees("?queues=", &["task-000<", "task-099<", "?queues=task-100"])
        .await;
    assert_eq!(rows(&first), 100);
    let last = browser
        .sees("?queues=task-050", &["task-050<", "task-149<"])
        .await;
    assert!(!last.contains("Next queues") && !last.contains("All 100"));
}

#[tokio::test]
async fn ci_22_pages_and_metrics_stay_bounded_beside_many_streams_consumers_and_locks() {
    let (store, _, mut browser) = open("mails").await;
    for number in 0..101 {
        let stream = store.stream(&format!("user-{number:03}")).unwrap();
        stream.publish("hello").await.unwrap();
        store
            .stream("user-000")
            .unwrap()
            .save_offset(&format!("tab-{number:03}"), 0)
            .await
            .unwrap();
        store
            .try_lock(&format!("cart-{number:03}"), "ann", 90)
            .await
            .unwrap();
    }

    let shown = [
        "user-099<",
        "?streams=user-100",
        "tab-004",
        "All 101 consumers",
        "cart-099",
        "101 locks",
    ];
    let overview = browser.sees("", &shown).await;
    assert!(
        ["user-100<", "tab-005", "cart-100"]
            .iter()
            .all(|hidden| !overview.contains(hidden))
    );
    let last_streams = browser
        .sees("?streams=user-001", &["user-001<", "user-100<"])
        .await;
    assert!(!last_streams.contains("Next streams"));

    let consumers = browser
        .sees("?stream=user-000", &["tab-099", "after=tab-099"])
        .await;
    assert!(!consumers.contains("tab-100"));
    let last_consumers = browser.sees("?stream=user-000&after=tab-000", &["tab-100"]).await;
    assert!(!last_consumers.contains("Next consumers"));

    browser.app = Router::new().nest("/jobs", esker_dashboard::metrics(store));
    let first = r#"{stream="user-000",consumer="tab-000"}"#;
    let lines = [("lag_events", 1), ("lag_seconds", 0), ("failed_attempts", 0)]
        .map(|(metric, value)| format!("esker_consumer_{metric}{first} {value}\n"));
    let metrics = browser.sees("", &lines.each_ref().map(String::as_str)).await;
    assert_eq!(metrics.matches("esker_consumer_lag_events{").count(), 100);

    let (_, alerts) = include_str!("../../../../../packaging/alerts.yml")
        .split_once("name: esker-jobs")
        .unwrap();
    let words = alerts.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    for name in words.filter(|word| word.starts_with("esker_")) {
        assert!(metrics.contains(&format!("# HELP {name} ")), "{name}");
    }
}
