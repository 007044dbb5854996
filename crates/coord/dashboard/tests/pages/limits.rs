//! What the pages and the metrics show at their exact limits, and about gaps and blocked keys.

#![cfg(test)]

use axum::Router;
use esker_coord_runtime::{Activity, NewJob, QueueOptions, VersionStart, Worker, engine, is_failing};

use super::{add_failing_consumer, open, open_with_clock};

#[tokio::test]
async fn ci_22_a_page_that_is_exactly_full_offers_no_more() {
    let (store, _, mut browser) = open_with_clock();
    let stream = store.stream("s").unwrap();
    stream.publish("x").await.unwrap();
    for number in 0..5 {
        stream.save_offset(&format!("tab-{number}"), 0).await.unwrap();
    }
    for number in 0..100 {
        store
            .try_lock(&format!("cart-{number:02}"), "ann", 90)
            .await
            .unwrap();
    }
    for number in 0..50 {
        store
            .schedule(&format!("user-{number:02}"), "@every 1d", "q", "{}")
            .await
            .unwrap();
    }

    let page = browser.sees("", &["tab-4", "cart-99", "user-49"]).await;
    for offer in ["All 5 consumers", "locks are held", "Next schedules"] {
        assert!(!page.contains(offer), "{offer}");
    }
}

#[tokio::test]
async fn ci_24_the_overview_shows_ten_failing_consumers_and_says_if_there_are_more() {
    let (store, _, mut browser) = open_with_clock();
    for count in 1..=11_usize {
        add_failing_consumer(&store, &format!("s{count:02}")).await;
        let page = browser.sees("", &[]).await;
        assert_eq!(page.matches("has failed in attempt 4").count(), count.min(10));
        assert_eq!(page.contains("More consumers are failing"), count > 10);
    }
}

#[tokio::test]
async fn ci_24_a_gap_is_skipped_with_one_button_and_is_no_part_of_the_lag() {
    const PAGE: &str = "?stream=s";
    let (store, _, mut browser) = open_with_clock();
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x", "x", "x", "innocent"]).await.unwrap();
    stream.save_offset("c", 1).await.unwrap();
    stream.trim_to(3).await.unwrap();
    let worker = Worker::new(&store).consumer("s", "c", async |batch| Ok(batch.save().await?));
    worker.run_ready().await.unwrap();

    let page = browser.sees(PAGE, &["2 up to offset 3", "(2 trimmed)"]).await;
    assert!(
        !page.contains("innocent") && !page.contains("Skip this event"),
        "{page}"
    );
    let lag = "esker_consumer_lag_events{stream=\"s\",consumer=\"c\"} 1\n";
    browser.sees("/metrics", &[lag]).await;

    let form = browser.form(PAGE, "Skip the deleted events").await;
    browser.submits(PAGE, &form, &["has skipped event 3"]).await;
    assert_eq!(stream.get_offset("c").await.unwrap(), 3);
}

#[tokio::test]
async fn cs_30_the_page_of_a_stream_shows_a_pause_and_a_later_version() {
    let (store, _, mut browser) = open_with_clock();
    let stream = store.stream("s").unwrap();
    stream.save_offset("c", 0).await.unwrap();
    let page = browser.sees("?stream=s", &["<td>c</td>"]).await;
    assert!(!page.contains("(paused)"), "{page}");

    stream.pause_consumer("c").await.unwrap();
    stream
        .set_consumer_version("c", 2, VersionStart::Saved)
        .await
        .unwrap();
    browser.sees("?stream=s", &["c, version 2", "(paused)"]).await;
}

#[tokio::test]
async fn cj_64_the_overview_and_the_metrics_count_the_blocked_keys_of_each_queue() {
    let (store, _, mut browser) = open_with_clock();
    store.inspected_queue("free").unwrap().enqueue("x").await.unwrap();
    for (name, key) in [("one", "a"), ("two", "b"), ("two", "c")] {
        let queue = store.inspected_queue(name).unwrap();
        queue.enqueue(NewJob::new("x").serial(key, 1)).await.unwrap();
        let job = queue.claim_one("w").await.unwrap().unwrap();
        assert!(job.fail(None).await.unwrap());
    }

    let page = browser
        .sees("", &["<code>a</code>", "<code>b</code>", "In all, 2 keys"])
        .await;
    assert_eq!(page.matches("keys of this queue are blocked").count(), 1);
    let samples = [("free", 0), ("one", 1), ("two", 2)]
        .map(|(queue, count)| format!("esker_queue_blocked_keys{{queue=\"{queue}\"}} {count}\n"));
    browser
        .sees("/metrics", &samples.each_ref().map(String::as_str))
        .await;
}

#[tokio::test]
async fn ci_33_the_overview_reads_the_claims_of_five_queues_and_each_queues_page_its_own() {
    let (store, clock, mut browser) = open_with_clock();
    let options = QueueOptions {
        visibility_timeout_s: 10,
        ..QueueOptions::default()
    };
    for name in ["a", "b", "c", "d", "e", "f"] {
        let queue = store.queue(name, options).unwrap();
        queue.enqueue("x").await.unwrap();
        queue.claim_one("killed").await.unwrap().unwrap();
    }
    // No known worker serves `f`, so it is among the five.
    let worker = r#"{"name":"killed","queues":["a","b","c","d","e"],"slots":1}"#;
    engine(&store).register_worker(1, worker.into()).await.unwrap();
    clock.advance(11);

    let page = browser.sees("", &[]).await;
    assert_eq!(page.matches(">no worker<").count(), 5);
    let positions = ["f", "e"].map(|name| page.find(&format!("<tr data-key=\"{name}\"")).unwrap());
    assert!(positions.is_sorted(), "{page}");
    browser
        .sees("?queue=e", &["no worker is left to take it over"])
        .await;
}

#[test]
fn ci_33_a_queue_with_scheduled_jobs_fails_if_all_runs_of_the_last_hour_have() {
    let failed = |age: i64| (age, Activity::new(0, 1, 0));
    let done = |age: i64| (age, Activity::new(1, 0, 0));
    for (minutes, has_scheduled_jobs, expected) in [
        (vec![], true, false),
        (vec![failed(59)], true, true),
        (vec![failed(59)], false, false),
        (vec![failed(60)], true, false),
        (vec![failed(10), done(59)], true, false),
        (vec![failed(10), done(60)], true, true),
    ] {
        assert_eq!(is_failing(&minutes, has_scheduled_jobs), expected, "{minutes:?}");
    }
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
