//! The queues that need attention: their labels, their order and their charts (CI-17, CI-21).
#![cfg(test)]

use axum::Router;
use esker_coord_runtime::{Activity, Name, NewJob, QueueOptions, Start, decline, engine};

use super::{add_dead_job, open, open_with_clock};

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
