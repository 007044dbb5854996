//! The steps of a workflow, and the question before its retry (CI-15, CI-16, CP-17).
#![cfg(test)]

use std::time::Duration;

use esker_coord_runtime::Worker;

use super::{Order, count_dead, dead_order, fulfil, open, run_until_dead};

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
