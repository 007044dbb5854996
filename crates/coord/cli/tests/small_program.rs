//! The program `esker-jobs` as a process. The tests of `esker` cover the commands that both programs share.
#![cfg(test)]
#![cfg(unix)]

#[cfg(feature = "postgres")]
mod hosted;

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use esker_coord::{JobError, StepOptions, Store, Task, Worker, WorkflowContext};
use esker_dashboard::internal as dashboard;
use esker_db_sqlite::rusqlite::Connection;
use rustix::process::{Pid, Signal, kill_process};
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

/// A folder whose `esker.db` has 1,001 dead jobs in the queue `q`, and a connection to that file.
async fn with_many_dead_jobs() -> (TempDir, Connection) {
    let folder = tempdir().unwrap();
    let path = folder.path().join("esker.db");
    let store = esker_coord::open(path.to_str().unwrap()).await.unwrap();
    let queue = store.inspected_queue("q").unwrap();
    queue.enqueue_batch(vec!["x"; 1001]).await.unwrap();
    store.close().await;

    let conn = Connection::open(path).unwrap();
    conn.execute_batch("UPDATE esker_jobs SET expires_at = 1")
        .unwrap();
    assert_eq!(
        run(&folder, None, &["queue", "sweep", "q"]),
        (0, "moved 1001\n".to_owned())
    );
    (folder, conn)
}

#[tokio::test]
async fn ci_18_a_failed_purge_says_how_far_it_came() {
    let (folder, conn) = with_many_dead_jobs().await;
    let refuse = "CREATE TRIGGER refuse AFTER DELETE ON esker_dead_jobs WHEN OLD.id = 600 \
        BEGIN SELECT RAISE(ABORT, 'refused'); END";
    conn.execute_batch(refuse).unwrap();
    let (code, output) = run(&folder, None, &["queue", "purge", "q"]);
    assert!(
        code == 1 && output.contains("500 deleted so far, 501 left"),
        "{output}"
    );

    conn.execute_batch("DROP TRIGGER refuse").unwrap();
    assert_eq!(
        run(&folder, None, &["queue", "purge", "q"]),
        (0, "deleted 501\n".to_owned())
    );
}

#[tokio::test]
async fn ci_18_an_interrupted_redrive_prints_its_exact_count() {
    let (folder, conn) = with_many_dead_jobs().await;
    conn.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut child = Command::new(env!("CARGO_BIN_EXE_esker-jobs"))
        .current_dir(&folder)
        .args(["queue", "redrive", "q", "--all", "--json", "--store", "esker.db"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("dead jobs were checked")));

    // The signal arrives before the first slice, or while that waits for the write lock. In the first case, the
    // command may answer it before it has printed that it is stopping.
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let first_reaction = lines.next().unwrap().unwrap();
    conn.execute_batch("COMMIT").unwrap();
    let reactions = lines.fold(first_reaction, |text, line| text + &line.unwrap());
    assert!(reactions.contains("run the command again"), "{reactions}");

    let output = child.wait_with_output().unwrap();
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let pending: i64 = conn
        .query_one("SELECT count(*) FROM esker_jobs", [], |row| row.get(0))
        .unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert!(printed["redriven"] == pending && pending <= 250, "{printed}");
}

/// The fewest statements or reads that the overview and the metrics take. Background work can only add some.
async fn cost_of_overview(store: &Store, counter: &str) -> u64 {
    let read_counter = || {
        let counters = esker_coord_api::internal::engine(store).counters();
        counters.iter().find(|(name, _)| *name == counter).unwrap().1
    };
    let mut fewest = u64::MAX;
    for _ in 0..3 {
        let before = read_counter();
        dashboard::show(store, "").await.unwrap();
        assert!(
            dashboard::Metrics::new(store.clone())
                .respond()
                .await
                .status()
                .is_success()
        );
        fewest = fewest.min(read_counter() - before);
    }
    fewest
}

async fn overview_has_a_fixed_cost(url: &str, counter: &str) {
    let store = esker_coord::open(url).await.unwrap();
    let queue = store.inspected_queue("first").unwrap();
    queue.enqueue("x").await.unwrap();
    let with_one = cost_of_overview(&store, counter).await;

    for number in 0..30 {
        store
            .inspected_queue(&number.to_string())
            .unwrap()
            .enqueue("x")
            .await
            .unwrap();
    }
    let with_many = cost_of_overview(&store, counter).await;
    assert!(
        (1..with_one + 30).contains(&with_many),
        "{with_one}, then {with_many}"
    );

    for (added, shown) in [(9999, ">10,000<"), (1, ">10,000+<")] {
        queue.enqueue_batch(vec!["x"; added]).await.unwrap();
        let page = dashboard::show(&store, "").await.unwrap();
        assert!(page.body.into_string().contains(shown), "{shown}");
    }
    store.close().await;
}

#[tokio::test]
async fn ci_19_the_overview_takes_no_read_for_each_queue() {
    let folder = tempdir().unwrap();
    overview_has_a_fixed_cost(folder.path().join("esker.db").to_str().unwrap(), "reads").await;
}

#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_19_the_overview_sends_no_statement_for_each_queue() {
    let database = esker_testing::postgres::Database::new();
    overview_has_a_fixed_cost(&database.url(), "statements").await;
}
