//! What `doctor` finds in a store, and how it reports it.

use std::time::Duration;

use esker_coord::{NewJob, QueueOptions};
use esker_dashboard::internal as dashboard;
use esker_testing::poll_while;
use serde_json::Value;
use tempfile::tempdir;

use super::{new_store, run, words};

fn works_and_diagnoses(store: &str) {
    let folder = tempdir().unwrap();
    let ok = |args: &[&str]| {
        let (code, output) = run(&folder, Some(store), args);
        assert_eq!(code, 0, "{output}");
        output
    };
    let finding = |check: &str| {
        let report: Value =
            serde_json::from_str(&run(&folder, Some(store), &["doctor", "--json"]).1).unwrap();
        let mut findings = report["checks"].as_array().unwrap().iter();
        findings
            .find(|finding| finding["check"] == check)
            .unwrap()
            .clone()
    };
    assert_eq!(finding("tables")["status"], "problem");
    assert!(
        ok(&["migrate"]).contains("created at version"),
        "`doctor` creates nothing"
    );
    ok(&[
        "queue",
        "enqueue",
        "mails",
        "hello",
        "--max-attempts",
        "1",
        "--unique-key",
        "ada",
    ]);
    assert_eq!(finding("queues")["status"], "ok");
    assert_eq!(finding("workers")["status"], "warning");
    assert_eq!(finding("schedules")["status"], "skipped");

    ok(&[
        "queue",
        "work",
        "mails",
        "--drain",
        "1m",
        "--exec",
        "sh",
        "-c",
        "cat >payload; kill $PPID; exit 65",
    ]);
    assert_eq!(std::fs::read(folder.path().join("payload")).unwrap(), b"hello");
    assert_eq!(finding("workers")["status"], "ok");
    let dead = finding("queues");
    assert_eq!(dead["found"], "`mails` has 1 dead job");
    assert!(
        dead["remedy"]
            .as_str()
            .unwrap()
            .contains("`esker-jobs queue dead")
    );

    ok(&["schedule", "add", "daily", "@daily", "mails", "{}"]);
    assert_eq!(finding("schedules")["status"], "warning");
    assert!(ok(&["schedule", "list"]).contains("`esker-jobs schedule run`"));
    ok(&["schedule", "pause", "daily"]);
    assert_eq!(finding("schedules")["status"], "skipped");
    assert_eq!(run(&folder, Some(store), &["migrate", "--events"]).0, 2);
}

#[test]
fn ci_09_doctor_follows_the_jobs_on_sqlite() {
    works_and_diagnoses("app.db");
}

#[test]
#[ignore = "needs PostgreSQL"]
#[cfg(feature = "postgres")]
fn ci_09_doctor_follows_the_jobs_on_postgres() {
    works_and_diagnoses(&esker_testing::postgres::Database::new().url());
}

#[tokio::test]
async fn cj_64_doctor_names_a_blocked_serial_key_and_purge_frees_it() {
    let (folder, store) = new_store().await;
    let queue = store.inspected_queue("q").unwrap();
    let jobs = ["a", "a", "b"].map(|key| NewJob::new("x").serial(key, 1));
    queue.enqueue_batch(jobs).await.unwrap();
    for held in queue.claim_batch("w", 3).await.unwrap() {
        held.fail(None).await.unwrap();
    }
    let run = |line| run(&folder, None, &words(line));

    assert!(
        run("doctor")
            .1
            .contains("dead jobs block 2 serial keys of `q`; job 1 blocks `a`")
    );
    let (_, shown) = run("queue show q 2");
    assert!(
        shown.contains("until you redrive or delete the dead job 1."),
        "{shown}"
    );
    assert_eq!(run("queue purge q 2").0, 1);
    assert_eq!(run("queue purge q 1"), (0, "deleted 1\n".to_owned()));
    assert_eq!(queue.claim_one("w").await.unwrap().unwrap().job().id, 2);
    assert!(run("doctor").1.contains("job 3 blocks `b`"));
}

#[tokio::test]
async fn ci_22_doctor_prints_twenty_findings_of_a_kind_and_counts_the_rest() {
    let (folder, store) = new_store().await;
    for number in 0..23 {
        store
            .queue(&format!("q{number}"), QueueOptions::default())
            .unwrap()
            .enqueue("x")
            .await
            .unwrap();
    }

    let (_, text) = run(&folder, None, &["doctor"]);
    assert_eq!(text.matches("no known worker").count(), 20, "{text}");
    assert!(
        text.contains("and 3 more") && text.contains("warnings: 23"),
        "{text}"
    );
    let (_, json) = run(&folder, None, &["doctor", "--json"]);
    assert_eq!(json.matches("no known worker").count(), 23);
}

#[tokio::test]
async fn ci_33_doctor_names_a_failing_queue_with_the_error_of_a_recent_job() {
    let (folder, store) = new_store().await;
    for (name, done) in [("failing", 9), ("fine", 10)] {
        let queue = store.queue(name, QueueOptions::default()).unwrap();
        queue.enqueue("x").await.unwrap();
        let job = queue.claim_one("w").await.unwrap().unwrap();
        assert!(job.fail(Some("down")).await.unwrap());
        let activity = esker_coord_runtime::Activity::new(done, 1, 0);
        let adding =
            esker_coord_runtime::engine(&store).add_activity(esker_coord::Name::new(name).unwrap(), activity);
        adding.await.unwrap();
    }
    let (_, report) = run(&folder, Some("esker.db"), &["doctor"]);
    assert!(report.contains("`failing` is failing; job 1: down"), "{report}");
    assert!(!report.contains("`fine` is failing"), "{report}");
}

#[tokio::test]
async fn ci_33_doctor_warns_of_an_expired_claim_without_a_worker() {
    let folder = tempdir().unwrap();
    let store = esker_coord::open(folder.path().join("esker.db").to_str().unwrap())
        .await
        .unwrap();
    for (name, visibility_timeout_s) in [("lost", 1), ("busy", 3600)] {
        let options = esker_coord::QueueOptions {
            visibility_timeout_s,
            ..esker_coord::QueueOptions::default()
        };
        let queue = store.queue(name, options).unwrap();
        queue.enqueue("x").await.unwrap();
        queue.claim_one("killed").await.unwrap().unwrap();
    }

    let report = || run(&folder, Some("esker.db"), &["doctor"]).1;
    let warning = "no known worker serves `lost`, and the claim on job 1 has expired";
    poll_while!(
        !report().contains(warning),
        std::thread::sleep(Duration::from_millis(200))
    );
    assert!(!report().contains("`busy`"));
    let page = dashboard::show(&store, "").await.unwrap().body.into_string();
    assert_eq!(page.matches(">no worker<").count(), 1);
}
