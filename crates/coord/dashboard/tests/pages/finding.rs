//! The search, the pages of schedules, and the labels of queues that make no progress (CI-29, CI-33, CI-34, CD-11).
#![cfg(test)]

use esker_coord_runtime::{
    Activity, LocalName, Name, NewJob, QueueOptions, Repeat, Start, StoredFailure, Worker, engine,
};

use super::{Order, add_dead_job, fulfil, open, open_with_clock};

#[tokio::test]
async fn ci_29_the_search_lists_the_jobs_of_a_tenant_or_key_in_all_queues() {
    let (store, queue, mut browser) = open("mails").await;
    let of_tenant = |number| NewJob::new(format!("letter {number}.")).tenant("acme", 100);
    let ids = queue.enqueue_batch((0..50).map(of_tenant)).await.unwrap();
    let exports = store.inspected_queue("exports").unwrap();
    exports
        .enqueue(NewJob::new("sheet").tenant("acme", 100).start(Start::After(60)))
        .await
        .unwrap();
    exports
        .enqueue(NewJob::new("keyed").unique("acme", Repeat::default()))
        .await
        .unwrap();
    exports
        .enqueue(NewJob::new("foreign").tenant("acme-2", 100))
        .await
        .unwrap();

    let older = format!("?search=acme&by=tenant&after={}", ids[1]);
    let shown = [
        "With this tenant",
        "50 ready, 1 scheduled",
        "sheet",
        "With this key",
        "keyed",
        "Tenant acme",
        "Unique key acme",
        &older.replace('&', "&amp;"),
    ];
    let first = browser.sees("?search=acme", &shown).await;
    assert!(
        !first.contains("foreign") && !first.contains("letter 0."),
        "{first}"
    );
    let second = browser.sees(&older, &["letter 0."]).await;
    assert!(
        ["letter 1.", "keyed", "Older jobs"]
            .iter()
            .all(|text| !second.contains(text)),
        "{second}"
    );
}

#[tokio::test]
async fn cd_11_pages_stay_small_beside_fifty_thousand_schedules() {
    let (store, queue, mut browser) = open("mails").await;
    add_dead_job(&queue).await;
    for number in 0..50_000 {
        store
            .schedule(&format!("user-{number:05}"), "@every 1d", "mails", "{}")
            .await
            .unwrap();
    }

    for (query, shown, schedules) in [
        ("", "?schedules=&amp;after=user-00049", 50),
        ("?schedules=&after=user-00049", "user-00099<", 50),
        ("?schedules=user-4999", "user-49999<", 10),
        ("?queue=mails", "1 dead", 0),
        ("?queue=mails&job=1", "Retry", 0),
        ("?search=user", "No stored job", 0),
        ("?streams=", "No streams", 0),
    ] {
        let page = browser.sees(query, &[shown]).await;
        assert!(page.len() < 200_000, "{query}: {}", page.len());
        assert_eq!(page.matches("@every").count(), schedules, "{query}");
        assert_eq!(page.contains("Next schedules"), schedules == 50, "{query}");
    }
}

#[tokio::test]
async fn cd_11_a_full_page_of_schedules_links_to_the_next_only_if_its_prefix_has_more() {
    let (store, _, mut browser) = open_with_clock();
    let names = (0..50).map(|number| format!("user-{number:02}"));
    for name in names.chain(["weekly".to_owned()]) {
        store.schedule(&name, "@every 1d", "mails", "{}").await.unwrap();
    }

    for (query, has_next) in [("?schedules=user", false), ("?schedules=", true)] {
        let page = browser.sees(query, &["user-49<"]).await;
        assert_eq!(page.contains("Next schedules"), has_next, "{query}");
    }
}

#[tokio::test]
async fn ci_33_a_queue_has_no_worker_once_the_claim_of_its_only_one_has_expired() {
    let (store, clock, mut browser) = open_with_clock();
    let options = QueueOptions {
        visibility_timeout_s: 10,
        ..QueueOptions::default()
    };
    let queue = store.queue("q", options).unwrap();
    let register = async |id, name: &str| {
        let worker = format!(r#"{{"name":"{name}","queues":["q"],"slots":1}}"#);
        engine(&store).register_worker(id, worker).await.unwrap();
    };
    register(1, "killed").await;
    queue.enqueue("x").await.unwrap();
    let _claim = queue.claim_one("killed").await.unwrap().unwrap();
    assert!(!browser.sees("", &[]).await.contains(">no worker<"));

    clock.advance(11);
    browser.sees("", &[">no worker<", ">killed<"]).await;
    browser
        .sees("?queue=q", &["no worker is left to take it over"])
        .await;
    register(2, "other").await;
    assert!(!browser.sees("", &[]).await.contains(">no worker<"));
}

#[tokio::test]
async fn ci_33_a_queue_whose_steps_fail_shows_their_error_throughout_a_long_back_off() {
    let (store, clock, mut browser) = open_with_clock();
    store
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
    let add = async |activity| {
        engine(&store)
            .add_activity(Name::trusted("orders"), activity)
            .await
            .unwrap();
    };
    add(Activity::new(0, 1, 0)).await;
    browser.sees("", &[">failing<", "no truck"]).await;
    let page = browser
        .sees("?queue=orders", &["This queue is failing", "of a step"])
        .await;
    assert_eq!(
        page.matches("&lt;b&gt;no truck").count(),
        2,
        "in the notice and in the job's row"
    );

    let queue = store.inspected_queue("orders").unwrap();
    queue
        .enqueue(NewJob::new("x").start(Start::After(7200)))
        .await
        .unwrap();
    clock.advance(1800);
    browser.sees("", &[">failing<"]).await;
    add(Activity::new(1, 0, 0)).await;
    assert!(!browser.sees("", &[]).await.contains(">failing<"));
}

#[tokio::test]
async fn ci_33_the_overview_reads_the_errors_of_five_queues_and_each_queues_page_its_own() {
    let (store, _, mut browser) = open_with_clock();
    for name in ["a", "b", "c", "d", "e", "f"] {
        add_dead_job(&store.inspected_queue(name).unwrap()).await;
        engine(&store)
            .add_activity(Name::trusted(name), Activity::new(0, 1, 0))
            .await
            .unwrap();
    }
    let page = browser.sees("", &[]).await;
    assert_eq!(
        [">failing<", ">down<"].map(|text| page.matches(text).count()),
        [6, 5]
    );
    browser.sees("?queue=f", &["job 6</a>: down"]).await;
}

#[tokio::test]
async fn ci_17_the_queues_come_first_and_internal_locks_last() {
    let (store, queue, mut browser) = open("mails").await;
    queue.enqueue_batch(vec!["x"; 10_001]).await.unwrap();
    store.stream("s").unwrap().publish("x").await.unwrap();
    store.stream("s").unwrap().save_offset("c", 0).await.unwrap();
    let failure = StoredFailure {
        saved_offset: 0,
        json: r#"{"stream":"s","consumer":"c","first_offset":1,"last_offset":1,"attempt":1,"error":"Boom\n at a line"}"#.into(),
    };
    let consumer = LocalName::new("c").unwrap();
    engine(&store)
        .set_consumer_failure(Name::trusted("s"), consumer, Some(failure))
        .await
        .unwrap();
    let _own = store.try_lock("printer", "ann", 90).await.unwrap();
    engine(&store)
        .try_lock(Name::scheduler(), LocalName::new("esker").unwrap(), 90)
        .await
        .unwrap();

    let page = browser.sees("", &["10,000+"]).await;
    let positions = [
        ">mails<",
        "<details><summary>Boom</summary>",
        ">printer<",
        ">internal<",
    ]
    .map(|text| page.find(text).unwrap());
    assert!(positions.is_sorted() && !page.contains(">0+<"), "{page}");
}
