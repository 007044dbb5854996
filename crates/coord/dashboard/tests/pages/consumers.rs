//! Consumers that lag or fail, on the pages and in the metrics (CI-23, CI-24).
#![cfg(test)]

use esker_coord_runtime::{JobError, Worker};

use super::{ODD, ODD_QUERY, add_failing_consumer, open, open_with_clock};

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
