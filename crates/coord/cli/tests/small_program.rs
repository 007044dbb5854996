//! The program `esker-jobs` as a process. The tests of `esker` cover the commands that both programs share.
#![cfg(test)]
#![cfg(unix)]

#[cfg(feature = "postgres")]
mod hosted;

use std::{process::Command, time::Duration};

use esker_coord::{JobError, StepOptions, Task, Worker, WorkflowContext};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::{TempDir, tempdir};

/// The exit code, and both outputs.
fn run(folder: &TempDir, store: Option<&str>, args: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_esker-jobs"));
    command
        .current_dir(folder)
        .args(args)
        .env_remove("ESKER_STORE")
        .envs(store.map(|store| ("ESKER_STORE", store)));
    let done = command.output().unwrap();
    (
        done.status.code().unwrap(),
        String::from_utf8([done.stdout, done.stderr].concat()).unwrap(),
    )
}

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

#[test]
fn ci_08_the_small_program_depends_on_nothing_of_nostr() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args("tree --frozen --package esker-jobs --edges normal,build --prefix none".split(' '));
    let tree = String::from_utf8(cargo.output().unwrap().stdout).unwrap();
    let has = |name| tree.lines().any(|line| line.starts_with(name));
    assert!(has("esker-coord-sqlite"), "{tree}");
    for name in [
        "esker-nostr",
        "esker-events",
        "esker-relay",
        "secp256k1",
        "tantivy",
        "zstd",
    ] {
        assert!(!has(name), "{name}");
    }
}

#[test]
fn ci_08_help_and_errors_speak_of_the_small_program() {
    let folder = tempdir().unwrap();
    for line in [
        "--help",
        "queue --help",
        "queue enqueue",
        "worker --help",
        "completions --help",
        "queue list",
        "start",
    ] {
        let (_, text) = run(&folder, None, &line.split(' ').collect::<Vec<_>>());
        assert!(
            text.contains("esker-jobs ") || text.contains("ESKER_STORE"),
            "{text}"
        );
        assert!(!text.contains("esker ") && !text.contains("relay"), "{text}");
    }
}

#[test]
fn ci_08_the_flag_overrides_the_variable() {
    let folder = tempdir().unwrap();
    run(&folder, Some("variable.db"), &["migrate", "--store", "flag.db"]);
    let exists = ["flag.db", "variable.db"].map(|name| folder.path().join(name).exists());
    assert_eq!(exists, [true, false]);
}

#[derive(Serialize, Deserialize)]
struct Order {
    refunds: bool,
}

impl Task for Order {
    const QUEUE: &'static str = "orders";
}

async fn fulfil(order: Order, job: WorkflowContext<()>) -> Result<(), JobError> {
    let options = StepOptions::new().max_attempts(3).backoff_base(Duration::ZERO);
    let ship = || async { Err::<(), _>(JobError::retry("no\ntruck")) };
    let shipped = job.step_with("ship", options, ship).await;
    if order.refunds {
        job.step("refund", || async { Ok(()) }).await?;
    }
    Ok(shipped?)
}

/// Returns a function that runs a command on a store with four dead orders. All but the first have a refund.
async fn with_dead_orders() -> impl Fn(&str) -> String {
    let folder = tempdir().unwrap();
    let file = folder.path().join("esker.db");
    let store = esker_coord::open(file.to_str().unwrap()).await.unwrap();
    let orders = store.tasks::<Order>().unwrap();
    for refunds in [false, true, true, true] {
        orders.enqueue(Order { refunds }).await.unwrap();
    }
    Worker::new(&store).workflow(fulfil).run_ready().await.unwrap();

    move |line| {
        let (code, output) = run(&folder, None, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(code, 0, "{output}");
        output
    }
}

#[tokio::test]
async fn ci_15_show_groups_attempts_except_in_json() {
    let ok = with_dead_orders().await;

    let text = ok("queue show orders 1");
    let steps: Vec<_> = text
        .lines()
        .skip_while(|line| !line.starts_with("step"))
        .collect();
    assert_eq!(steps.len(), 4, "{text}");
    assert_eq!(steps[0], "step          ship: failed after 3 attempts");
    assert!(
        steps[3].contains("attempt 3 at") && steps[3].ends_with("truck"),
        "{text}"
    );

    let job: Value = serde_json::from_str(&ok("queue show orders 1 --json")).unwrap();
    let names: Vec<_> = job["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| &step["name"])
        .collect();
    assert_eq!(
        names,
        [
            "ship",
            "ship (attempt 2)",
            "ship (attempt 3)",
            "ship (attempt 3) (fatal)"
        ]
    );
}

#[tokio::test]
async fn ci_16_show_and_redrive_warn_of_later_steps() {
    let ok = with_dead_orders().await;
    for (line, warnings) in [
        ("queue show orders 1", 0),
        ("queue show orders 2", 1),
        ("queue redrive orders 2", 1),
        ("queue show orders 2", 0),
        ("queue redrive orders 3 --from ship", 1),
        ("queue redrive orders --all", 1),
    ] {
        let output = ok(line);
        let found = output.matches(r#"The step "refund" finished after "ship" had failed."#);
        assert_eq!(found.count(), warnings, "{line}: {output}");
    }
    assert_eq!(ok("queue dead orders --json").trim(), "[]");
}
