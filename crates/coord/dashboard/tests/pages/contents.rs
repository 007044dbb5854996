//! What the pages show of a store, its workers and its jobs.
#![cfg(test)]

use std::time::Duration;

use esker_coord_runtime::{JobError, NewJob, SettingsChange, Start, engine};

use super::{ODD, ODD_QUERY, open};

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
