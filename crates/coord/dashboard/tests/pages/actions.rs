//! Each action happens once, to what its page showed, and says what it has done (CI-30 to CI-32, CI-35).
#![cfg(test)]

use std::time::Duration;

use esker_coord_runtime::{JobError, NewJob, Queue, Rate, Repeat, SettingsChange, Start};

use super::{Order, add_dead_job, count_dead, dead_order, open, open_with_clock};

const DEAD: &str = "?queue=q&state=dead";

async fn fail_ready_jobs(queue: &Queue) {
    queue
        .work_ready(async |_| Err(JobError::fail("down")))
        .await
        .unwrap();
}

#[tokio::test]
async fn ci_30_a_confirmation_covers_only_the_jobs_that_it_has_counted() {
    for (page, label, notice) in [
        ("?queue=q&ask=delete", "Delete them", "130 deleted."),
        ("?queue=q&ask=retry", "Retry them", "130 retried."),
        (DEAD, "Retry all", "130 retried."),
    ] {
        let (store, queue, mut browser) = open("q").await;
        // The five late jobs have ids below, between and above the counted ones.
        let mut late = Vec::new();
        for count in [40, 40, 25, 25, 0] {
            late.push(
                queue
                    .enqueue(NewJob::new("late").start(Start::After(60)))
                    .await
                    .unwrap(),
            );
            for _ in 0..count {
                add_dead_job(&queue).await;
            }
        }
        let form = browser.form(page, label).await;
        for id in &late {
            assert!(queue.run_now(*id).await.unwrap());
        }
        fail_ready_jobs(&queue).await;
        assert_eq!(count_dead(&store).await, 135);

        browser.submits(page, &form, &[notice]).await;
        browser
            .submits(
                page,
                &form,
                &["Nothing was changed: these jobs were retried or deleted already"],
            )
            .await;
        let dead = queue
            .dead_jobs(esker_coord_runtime::DeadPage::default())
            .await
            .unwrap();
        assert_eq!(dead.iter().map(|job| job.id).collect::<Vec<_>>(), late);
    }
}

#[tokio::test]
async fn ci_30_a_repeated_retry_leaves_a_job_that_has_died_again() {
    for label in ["Retry", "Retry all"] {
        let (store, clock, mut browser) = open_with_clock();
        let queue = store.inspected_queue("q").unwrap();
        add_dead_job(&queue).await;
        let form = browser.form(DEAD, label).await;
        browser.submits(DEAD, &form, &[]).await;
        assert_eq!(count_dead(&store).await, 0);

        clock.advance(1);
        fail_ready_jobs(&queue).await;
        browser
            .submits(DEAD, &form, &["Nothing was changed", "died again"])
            .await;
        assert_eq!(count_dead(&store).await, 1);
    }
}

#[tokio::test]
async fn ci_30_a_repeated_run_now_does_not_end_the_next_wait() {
    const PAGE: &str = "?queue=q&job=1";
    let (_store, queue, mut browser) = open("q").await;
    let id = queue
        .enqueue(NewJob::new("x").start(Start::After(60)))
        .await
        .unwrap();
    let form = browser.form(PAGE, "Run now").await;
    browser.submits(PAGE, &form, &["Ended the wait of job 1."]).await;

    let later =
        async |_: &esker_coord_runtime::Attempt| Err(JobError::retry_in("busy", Duration::from_hours(1)));
    queue.work_ready(later).await.unwrap();
    browser
        .submits(PAGE, &form, &["has ended that wait already"])
        .await;
    assert_eq!(queue.get_job(id).await.unwrap().unwrap().run_at, 1000 + 3600);
}

#[tokio::test]
async fn ci_30_a_form_writes_only_the_edited_fields() {
    const PAGE: &str = "?queue=q";
    let (_store, queue, mut browser) = open("q").await;
    queue.enqueue("x").await.unwrap();
    let form = browser.form(PAGE, "Save").await;
    let rate = SettingsChange::new()
        .rate_per(7, Duration::from_mins(1))
        .fair(true);
    queue.configure(rate).await.unwrap();

    let edited = form.replace("&concurrency=&", "&concurrency=5&");
    browser
        .submits(PAGE, &edited, &["Saved the settings of the queue q."])
        .await;
    browser
        .submits(PAGE, &edited, &["has these settings already"])
        .await;
    let settings = queue.settings().await.unwrap();
    assert_eq!(
        (settings.concurrency, settings.rate, settings.fair),
        (Some(5), Some(Rate::new(7, 60)), true)
    );

    browser
        .submits(PAGE, &form.replace("&rate=&", "&rate=9&"), &["9 per 60 s"])
        .await;
    let invalid = form
        .replace("&concurrency=&", "&concurrency=8&")
        .replace("&keep_done=&", "&keep_done=soon&");
    let (status, page) = browser.send(PAGE, Some(&invalid), &[]).await;
    assert!(
        status == 400 && page.contains("value=\"8\"") && page.contains("value=\"soon\""),
        "{page}"
    );
    assert_eq!(queue.settings().await.unwrap().concurrency, Some(5));
}

#[tokio::test]
async fn ci_31_a_pause_names_its_queue_or_schedule_and_a_repeat_says_so() {
    let (store, queue, mut browser) = open("q").await;
    queue.enqueue("x").await.unwrap();
    store.schedule("nightly", "@every 1d", "q", "{}").await.unwrap();
    for (form, done, repeated) in [
        (
            "action=pause&name=q",
            "Paused the queue q.",
            "the queue q was paused already",
        ),
        (
            "action=resume&name=q",
            "Resumed the queue q.",
            "the queue q was resumed already",
        ),
        (
            "action=pause_schedule&name=nightly",
            "Paused the schedule nightly.",
            "was paused already",
        ),
    ] {
        browser.submits("", form, &[done]).await;
        browser.submits("", form, &[repeated]).await;
    }

    // Only the link of the latest action shows its notice.
    for query in ["", "?notice=0", "?notice=complete"] {
        assert!(!browser.sees(query, &[]).await.contains("data-notice"));
    }
}

#[tokio::test]
async fn ci_31_success_is_no_error_page_if_the_job_has_finished_meanwhile() {
    const PAGE: &str = "?queue=q&job=1";
    let (_store, queue, mut browser) = open("q").await;
    add_dead_job(&queue).await;
    let form = browser.form(PAGE, "Retry").await;
    browser.send(PAGE, Some(&form), &[]).await;
    queue.work_ready(async |_| Ok(())).await.unwrap();

    let next = browser.location.clone();
    let page = browser
        .sees(
            &next,
            &["Retried job 1.", "Job 1 has finished", "href=\"?queue=q\""],
        )
        .await;
    assert!(!page.contains("role=\"alert\""), "{page}");
}

#[tokio::test]
async fn ci_31_retry_all_counts_the_jobs_that_stay_dead_and_names_the_cause() {
    let (_store, queue, mut browser) = open("q").await;
    let keyed = |number: u32| NewJob::new("x").unique(number.to_string(), Repeat::default());
    queue.enqueue_batch((0..10).map(keyed)).await.unwrap();
    fail_ready_jobs(&queue).await;
    queue.enqueue_batch((0..3).map(keyed)).await.unwrap();
    let form = browser.form(DEAD, "Retry all").await;
    browser
        .submits(
            DEAD,
            &form,
            &["7 retried, 3 stay dead because other jobs have their unique keys."],
        )
        .await;

    let (store, _, mut browser) = open("orders").await;
    dead_order(&store, Order::Refund).await;
    let form = browser.form("?queue=orders", "Retry all").await;
    browser
        .submits("", &form, &["0 retried, 1 stays dead because steps ran after"])
        .await;
}

#[tokio::test]
async fn ci_32_one_dead_job_is_deleted_after_a_question() {
    const QUESTION: &str = "?queue=q&job=1&ask=delete";
    let (_store, queue, mut browser) = open("q").await;
    add_dead_job(&queue).await;
    add_dead_job(&queue).await;
    for page in [DEAD, "?queue=q&job=1"] {
        browser.sees(page, &[&QUESTION.replace('&', "&amp;")]).await;
    }

    let form = browser.form(QUESTION, "Delete the job").await;
    browser
        .submits(QUESTION, &form, &["Deleted job 1.", "1 dead"])
        .await;
    browser
        .submits(
            QUESTION,
            &form,
            &["job 1 was deleted or retried already", "1 dead"],
        )
        .await;
}

#[tokio::test]
async fn ci_35_a_signal_arrives_once_with_all_its_digits() {
    const NUMBER: &str = "123456789012345678901234";
    let (_store, queue, mut browser) = open("q").await;
    let id = queue.enqueue("x").await.unwrap();
    let form = format!("action=signal&name=q&job=1&step=go&value=[%0A{NUMBER}]");
    browser.submits("", &form, &["Sent the signal"]).await;
    browser
        .submits("", &form, &["Nothing was changed: job 1 has the signal"])
        .await;

    let steps = queue.steps(id).await.unwrap();
    assert_eq!(
        steps[0].value.as_ref().unwrap().as_bytes(),
        format!("[ {NUMBER}]").as_bytes()
    );
}
