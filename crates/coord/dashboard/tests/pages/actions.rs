//! Each action happens once, to what its page showed, and says what it has done (CI-30 to CI-32, CI-35).
#![cfg(test)]

use std::time::Duration;

use esker_coord_runtime::{
    JobError, LocalName, Name, NewJob, Queue, Rate, Repeat, SettingsChange, Start, StoredFailure, engine,
};

use super::{Order, add_dead_job, count_dead, dead_order, open, open_with_clock, run_until_dead};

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
        (
            "action=resume_schedule&name=nightly",
            "Resumed the schedule nightly.",
            "the schedule nightly was resumed already",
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

/// Returns `true` if the notice of an action says that it has left something out.
fn has_warning(page: &str) -> bool {
    page.contains("warning\" role=\"status\"")
}

#[tokio::test]
async fn ci_31_a_bulk_action_counts_the_jobs_that_were_gone_already_and_then_warns() {
    for (is_one_gone, notice) in [
        (false, "3 retried."),
        (true, "2 retried. Retried or deleted already: 1."),
    ] {
        let (_store, queue, mut browser) = open("q").await;
        for _ in 0..3 {
            add_dead_job(&queue).await;
        }
        let form = browser.form(DEAD, "Retry all").await;
        if is_one_gone {
            assert!(queue.delete_dead(2).await.unwrap());
        }

        let page = browser.submits(DEAD, &form, &[notice]).await;
        assert_eq!(has_warning(&page), is_one_gone, "{page}");
    }
}

#[tokio::test]
async fn ci_30_the_later_death_of_a_job_that_was_not_counted_stops_no_bulk_action() {
    let (store, clock, mut browser) = open_with_clock();
    let queue = store.inspected_queue("q").unwrap();
    add_dead_job(&queue).await;
    let form = browser.form(DEAD, "Retry all").await;

    clock.advance(1);
    add_dead_job(&queue).await;

    browser.submits(DEAD, &form, &["1 retried."]).await;
    assert_eq!(count_dead(&store).await, 1);
}

#[tokio::test]
async fn ci_30_a_form_with_an_invalid_list_of_jobs_deletes_none() {
    let (store, queue, mut browser) = open("q").await;
    add_dead_job(&queue).await;

    for jobs in ["1", "x_0.", "1_x.", "1_0.0_0."] {
        let form = format!("action=delete&name=q&seen=1000&jobs={jobs}");
        assert_eq!(browser.presses(&form).await, 400, "{jobs}");
    }
    assert_eq!(count_dead(&store).await, 1);
}

#[tokio::test]
async fn ci_30_a_confirmed_retry_does_not_apply_to_a_later_death() {
    const QUESTION: &str = "?queue=orders&job=1&ask=retry";
    let (store, clock, mut browser) = open_with_clock();
    let id = dead_order(&store, Order::Refund).await;
    let form = browser.form(QUESTION, "Retry anyway").await;
    browser.submits(QUESTION, &form, &["Retried job 1."]).await;

    clock.advance(1);
    run_until_dead(&store, id, false).await;

    browser.submits(QUESTION, &form, &["has died again"]).await;
    assert_eq!(count_dead(&store).await, 1);
}

#[tokio::test]
async fn ci_30_each_field_of_the_settings_is_set_and_emptied() {
    let (_store, queue, mut browser) = open("q").await;
    queue.enqueue("x").await.unwrap();
    let mut save = async |fields: &str| {
        let form = format!("action=configure&name=q&{fields}");
        browser.submits("", &form, &["Saved the settings"]).await;
        queue.settings().await.unwrap()
    };

    let set =
        save("concurrency=+3+&was_concurrency=&fair=on&keep_done=2m&keep_dead=3h&keep_journal=4d").await;
    assert_eq!((set.concurrency, set.fair), (Some(3), true));
    assert_eq!(
        [set.keep_done_s, set.keep_dead_s, set.keep_journal_s],
        [Some(120), Some(10_800), Some(345_600)]
    );

    // A browser does not send a check box without a tick.
    let emptied = save("concurrency=&was_concurrency=3&was_fair=on&keep_dead=&was_keep_dead=3h").await;
    assert_eq!((emptied.concurrency, emptied.fair), (None, false));
    assert_eq!([emptied.keep_done_s, emptied.keep_dead_s], [Some(120), None]);

    for (fields, rate) in [
        ("rate=7", Some(Rate::new(7, 1))),
        ("period=5m", Some(Rate::new(7, 300))),
        ("rate=&was_rate=7", None),
    ] {
        assert_eq!(save(fields).await.rate, rate, "{fields}");
    }
}

#[tokio::test]
async fn ci_30_a_limit_that_is_out_of_range_comes_back_in_its_form() {
    let (_store, queue, mut browser) = open("q").await;
    queue.enqueue("x").await.unwrap();

    let form = "action=configure&name=q&concurrency=0";
    let (status, page) = browser.send("", Some(form), &[]).await;
    assert!(
        status == 400 && page.contains("name=\"concurrency\" value=\"0\""),
        "{page}"
    );
}

#[tokio::test]
async fn ci_31_an_action_says_why_it_has_changed_nothing() {
    let (_store, queue, mut browser) = open("q").await;
    let keyed = NewJob::new("x").unique("key", Repeat::default());
    queue.enqueue(keyed.clone()).await.unwrap();
    fail_ready_jobs(&queue).await;
    queue.enqueue(keyed).await.unwrap();

    for (form, reason) in [
        (
            "action=retry_or_ask&name=q&job=1",
            "job 1 stays dead, because another job has its unique key",
        ),
        (
            "action=retry_or_ask&name=q&job=2",
            "job 2 was retried or deleted already",
        ),
        (
            "action=signal&name=q&job=9&step=go&value=1",
            "job 9 has ended already",
        ),
        ("action=run_now&name=q&job=9", "job 9 has ended that wait already"),
        ("action=pause_schedule&name=gone", "the schedule gone was removed"),
    ] {
        let page = browser.submits("", form, &[reason]).await;
        assert!(has_warning(&page), "{page}");
    }
}

#[tokio::test]
async fn ci_31_an_action_that_removes_a_job_leads_from_its_page_to_its_queue() {
    let (_store, queue, mut browser) = open("q").await;
    add_dead_job(&queue).await;
    queue.enqueue_batch(["x"; 2]).await.unwrap();

    for (id, action) in [(1, "delete"), (2, "cancel"), (3, "cancel_without_children")] {
        let page = format!("?queue=q&job={id}");
        let form = format!("action={action}&name=q&job={id}");
        let answer = browser.send(&page, Some(&form), &[]).await;
        assert_eq!(answer, (303, "?queue=q".to_owned()), "{action}");
    }
}

#[tokio::test]
async fn ci_04_a_parent_is_cancelled_with_its_children_or_alone() {
    const QUESTION: &str = "?queue=q&job=1&ask=cancel";
    for (label, keeps_child) in [
        ("Cancel it with its children", false),
        ("Cancel only this job", true),
    ] {
        let (store, queue, mut browser) = open("q").await;
        let parts = store.inspected_queue("parts").unwrap();
        queue.enqueue("x").await.unwrap();
        let handler = async |job: &esker_coord_runtime::Attempt| {
            job.spawn("parts", &parts, ["x"]).await?;
            job.join("parts").await.map(drop)
        };
        queue.work_ready(handler).await.unwrap();

        let form = browser.form(QUESTION, label).await;
        browser.submits(QUESTION, &form, &["Cancelled job 1."]).await;
        assert_eq!(parts.get_job(2).await.unwrap().is_some(), keeps_child, "{label}");
    }
}

#[tokio::test]
async fn ci_35_a_signal_that_is_not_json_is_refused() {
    let (_store, queue, mut browser) = open("q").await;
    let id = queue.enqueue("x").await.unwrap();

    let form = "action=signal&name=q&job=1&step=go&value=yes";
    assert_eq!(browser.presses(form).await, 400);
    assert!(queue.steps(id).await.unwrap().is_empty());
}

#[tokio::test]
async fn ci_24_the_page_of_a_stream_skips_a_gap_and_shows_a_pause() {
    const PAGE: &str = "?stream=s";
    let (store, _, mut browser) = open_with_clock();
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 3]).await.unwrap();
    stream.save_offset("c", 0).await.unwrap();
    stream.trim_to(2).await.unwrap();
    let failure = StoredFailure {
        saved_offset: 0,
        json: r#"{"stream":"s","consumer":"c","first_offset":2,"last_offset":2,"attempt":1,"error":"a gap"}"#
            .into(),
    };
    let consumer = LocalName::new("c").unwrap();
    engine(&store)
        .set_consumer_failure(Name::trusted("s"), consumer, Some(failure))
        .await
        .unwrap();

    let form = browser.form(PAGE, "Skip the deleted events").await;
    let page = browser.submits(PAGE, &form, &["has skipped event 2"]).await;
    assert_eq!(stream.get_offset("c").await.unwrap(), 2);

    assert!(!page.contains("(paused)"), "{page}");
    assert!(stream.pause_consumer("c").await.unwrap());
    browser.sees(PAGE, &["(paused)"]).await;
}

#[tokio::test]
async fn ci_30_the_answer_to_a_question_leaves_a_job_that_has_died_again() {
    for (question, label) in [
        ("?queue=q&job=1&ask=retry", "Retry anyway"),
        ("?queue=q&ask=retry", "Retry them"),
        ("?queue=q&ask=delete", "Delete them"),
    ] {
        let (store, clock, mut browser) = open_with_clock();
        let queue = store.inspected_queue("q").unwrap();
        add_dead_job(&queue).await;
        add_dead_job(&queue).await;
        let form = browser.form(question, label).await;

        assert!(queue.redrive(1).await.unwrap());
        clock.advance(1);
        fail_ready_jobs(&queue).await;
        browser
            .submits(question, &form, &["Nothing was changed", "died again"])
            .await;
        assert_eq!(count_dead(&store).await, 2, "{label}");
    }
}

#[tokio::test]
async fn ci_31_retry_all_names_both_causes_and_one_retry_its_own() {
    let (store, queue, mut browser) = open("orders").await;
    dead_order(&store, Order::Refund).await;
    let keyed = || NewJob::new("x").unique("key", Repeat::default());
    queue.enqueue(keyed()).await.unwrap();
    fail_ready_jobs(&queue).await;
    queue.enqueue(keyed()).await.unwrap();

    let form = browser.form("?queue=orders&state=dead", "Retry all").await;
    let both =
        "0 retried, 2 stay dead because their unique keys are taken, or steps ran after their failures.";
    browser.submits("", &form, &[both]).await;
    let own = "job 2 stays dead, because another job has its unique key";
    browser
        .submits("", "action=retry_or_ask&name=orders&job=2", &[own])
        .await;
}

#[tokio::test]
async fn ci_31_an_action_says_what_it_did_or_that_its_object_is_gone() {
    let (store, queue, mut browser) = open("q").await;
    queue.enqueue_batch(["x"; 2]).await.unwrap();
    store.schedule("nightly", "@every 1d", "q", "{}").await.unwrap();
    assert!(store.pause_schedule("nightly").await.unwrap());

    for (form, notice) in [
        ("cancel&name=q&job=1", "Cancelled job 1."),
        (
            "cancel&name=q&job=1",
            "Nothing was changed: job 1 has ended already.",
        ),
        ("cancel_without_children&name=q&job=2", "Cancelled job 2."),
        ("retry&name=q&job=1", "job 1 was retried or deleted already"),
        ("signal&name=q&job=2&step=go&value=1", "job 2 has ended already"),
        ("resume_schedule&name=nightly", "Resumed the schedule nightly."),
        (
            "resume_schedule&name=nightly",
            "the schedule nightly was resumed already",
        ),
        ("pause_schedule&name=weekly", "the schedule weekly was removed"),
    ] {
        browser.submits("", &format!("action={form}"), &[notice]).await;
    }
}
