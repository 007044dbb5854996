//! The buttons and forms of the pages, and the actions on many jobs (CI-04, CI-18).
#![cfg(test)]

use std::time::Duration;

use axum::Router;
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{Clock, JobError, NewJob, SettingsChange, Store};
use esker_dashboard::pages;

use super::{Browser, add_dead_job, count_dead, open};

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
