//! The program `esker-jobs` as a process. The tests of `esker` cover the commands that both programs share.
#![cfg(test)]
#![cfg(unix)]

mod consumers;
#[cfg(feature = "postgres")]
mod hosted;
mod operating;

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::{Child, Command, Stdio},
    time::Duration,
};

use esker_coord::{JobError, NewJob, QueueOptions, StepOptions, Store, Task, Worker, WorkflowContext};
use esker_dashboard::internal as dashboard;
use esker_db_sqlite::rusqlite::Connection;
use esker_testing::poll_while;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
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

/// Starts a command on the folder's `esker.db`, with pipes for its input and both outputs.
fn start(folder: &TempDir, args: &[&str]) -> Child {
    command(folder, args).spawn().unwrap()
}

fn command(folder: &TempDir, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_esker-jobs"));
    command
        .current_dir(folder)
        .args(args)
        .env_remove("ESKER_STORE")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns a folder, and the store in its `esker.db`.
async fn new_store() -> (TempDir, Store) {
    let folder = tempdir().unwrap();
    let path = folder.path().join("esker.db");
    let store = esker_coord::open(path.to_str().unwrap()).await.unwrap();
    (folder, store)
}

fn connect(folder: &TempDir) -> Connection {
    Connection::open(folder.path().join("esker.db")).unwrap()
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
        let (_, text) = run(&folder, None, &words(line));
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
async fn with_dead_orders() -> impl Fn(&str) -> (i32, String) {
    let (folder, store) = new_store().await;
    let orders = store.tasks::<Order>().unwrap();
    for refunds in [false, true, true, true] {
        orders.enqueue(Order { refunds }).await.unwrap();
    }
    Worker::new(&store).workflow(fulfil).run_ready().await.unwrap();

    move |line| run(&folder, None, &words(line))
}

#[tokio::test]
async fn ci_15_show_groups_attempts_except_in_json() {
    let run = with_dead_orders().await;
    let ok = |line| run(line).1;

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
async fn ci_15_a_back_off_is_shown_as_a_retry_and_has_the_kind_sleep() {
    let (folder, store) = new_store().await;
    let orders = store.tasks::<Order>().unwrap();
    orders.enqueue(Order { refunds: false }).await.unwrap();
    let worker = Worker::new(&store).workflow(async |_: Order, job| {
        let options = StepOptions::new().backoff_base(Duration::from_hours(1));
        let ship = || async { Err::<(), _>(JobError::retry("no truck")) };
        Ok(job.step_with("ship", options, ship).await?)
    });
    worker.run_ready().await.unwrap();

    let (_, text) = run(&folder, None, &words("queue show orders 1"));
    for part in [
        r#"The step "ship" has failed once"#,
        "ship: retrying after 1 failed attempt",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let (_, json) = run(&folder, None, &words("queue show orders 1 --json"));
    let job: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(job["waits_for"][0]["kind"], "sleep");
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
async fn cs_27_the_commands_take_no_unhandled_event_from_a_consumer_unless_they_are_forced() {
    let (folder, store) = new_store().await;
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 5]).await.unwrap();
    stream.save_offset("c", 2).await.unwrap();

    for (line, code) in [
        ("stream trim s 3", 1),
        ("stream trim s 2", 0),
        ("stream seek s c --start", 1),
        ("stream trim s 3 --force", 0),
        ("stream seek s c --start --force", 0),
    ] {
        let (found, output) = run(&folder, None, &words(line));
        assert_eq!(found, code, "{line}: {output}");
    }
    assert!(
        run(&folder, None, &words("stream skip s c 1"))
            .1
            .ends_with("to pass them, skip 3\n")
    );
    assert_eq!(stream.read_since(0, 9).await.unwrap().len(), 2);
}

#[tokio::test]
async fn cj_31_a_serialised_job_has_the_fields_of_show() {
    let (folder, store) = new_store().await;
    let queue = store.inspected_queue("q").unwrap();
    let job = NewJob::new(b"\xff")
        .priority(7)
        .expires_in(Duration::from_hours(1));
    queue.enqueue_batch([job.clone(), job]).await.unwrap();
    let claims = queue.claim_batch("w", 2).await.unwrap();
    assert!(claims[0].fail(Some("down")).await.unwrap());

    for id in [1, 2] {
        let (_, shown) = run(&folder, None, &words(&format!("queue show q {id} --json")));
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let serialised = json!(queue.get_job(id).await.unwrap());
        for (field, value) in serialised.as_object().unwrap() {
            assert!(
                shown.get(field) == Some(value) || field == "trace_context",
                "{field}"
            );
        }
    }
}

#[test]
fn ci_14_only_the_first_line_is_checked_for_carriage_returns_and_only_ascii_white_space_is_blank() {
    for (input, code, jobs, error) in [
        (&b"a\nb\rc\n\xc2\xa0\n\x0c\n"[..], 0, 3, None),
        (b"\0\0\xfe\xff\0\0\0a", 1, 0, Some("UTF-32")),
    ] {
        let folder = tempdir().unwrap();
        let mut command = start(&folder, &words("queue enqueue q --lines --skip-blank"));
        command.stdin.take().unwrap().write_all(input).unwrap();
        let done = command.wait_with_output().unwrap();

        let errors = String::from_utf8(done.stderr).unwrap();
        assert_eq!(
            (done.status.code(), done.stdout.lines().count()),
            (Some(code), jobs)
        );
        assert!(
            !errors.contains("WARN") && errors.contains(error.unwrap_or_default()),
            "{errors}"
        );
    }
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
async fn ci_22_stream_list_has_pages() {
    let (folder, store) = new_store().await;
    for name in ["a", "b", "c", "d"] {
        store.stream(name).unwrap().publish("x").await.unwrap();
    }

    let (_, page) = run(&folder, None, &words("stream list --after a --limit 2 --json"));
    let streams: Vec<Value> = serde_json::from_str(&page).unwrap();
    assert!(
        streams.iter().map(|stream| &stream["name"]).eq(["b", "c"]),
        "{page}"
    );
}

fn fetch_metrics(address: &str) -> String {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

/// The same run shows that the command isolates nothing (CJ-21), and logs its grace period (CJ-36).
#[tokio::test]
async fn cj_49_queue_work_serves_the_metrics_of_its_jobs() {
    let (folder, store) = new_store().await;
    let queue = store.inspected_queue("q").unwrap();
    queue.enqueue(NewJob::new("true").max_attempts(2)).await.unwrap();
    queue.claim_one("dies").await.unwrap().unwrap();
    let expire_claim = "UPDATE esker_jobs SET claim_expires_at = 1";
    connect(&folder).execute_batch(expire_claim).unwrap();
    queue.enqueue("touch begun; exec sleep 600").await.unwrap();

    let mut worker = start(
        &folder,
        &words("queue work q --drain 0 --metrics 127.0.0.1:0 --exec sh"),
    );
    let mut errors = BufReader::new(worker.stderr.take().unwrap()).lines();
    let first_line = errors.next().unwrap().unwrap();
    let address = first_line.split('/').nth(2).unwrap();
    poll_while!(!folder.path().join("begun").exists());
    let metrics = fetch_metrics(address);

    kill_process(Pid::from_child(&worker), Signal::TERM).unwrap();
    let log: String = errors.map(Result::unwrap).collect();
    assert!(worker.wait().unwrap().success());

    for sample in [
        r#"esker_jobs_total{queue="q",result="done"} 1"#,
        r#"esker_job_seconds_count{queue="q"} 1"#,
        r#"esker_job_wait_seconds_count{queue="q"} 1"#,
    ] {
        assert!(metrics.contains(sample), "{metrics}");
    }
    assert!(
        log.contains("grace=20s") && !log.contains("follows a crash"),
        "{log}"
    );
}

#[tokio::test]
async fn ci_16_show_warns_of_later_steps_and_a_redrive_needs_force() {
    let run = with_dead_orders().await;
    for (line, code, warnings) in [
        ("queue show orders 1", 0, 0),
        ("queue show orders 2", 0, 1),
        ("queue redrive orders 2", 1, 1),
        ("queue redrive orders 2 --force", 0, 0),
        ("queue show orders 2", 0, 0),
        ("queue redrive orders --all", 1, 0),
        ("queue show orders 3", 0, 1),
        ("queue redrive orders --all --force", 0, 0),
    ] {
        let (found, output) = run(line);
        let warned = output.matches(r#"The step "refund" finished after "ship" had failed."#);
        assert_eq!((found, warned.count()), (code, warnings), "{line}: {output}");
    }
    assert_eq!(run("queue dead orders --json").1.trim(), "[]");
}

/// A folder whose `esker.db` has 1,001 dead jobs in the queue `q`, and a connection to that file.
async fn with_many_dead_jobs() -> (TempDir, Connection) {
    let (folder, store) = new_store().await;
    let queue = store.inspected_queue("q").unwrap();
    queue.enqueue_batch(vec!["x"; 1001]).await.unwrap();
    store.close().await;

    let conn = connect(&folder);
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

/// Returns a store that has work for each bulk command: expired jobs in `live`, dead ones in `dead`, and events in `s`.
async fn with_work_for_several_slices() -> (TempDir, Store) {
    let (folder, store) = new_store().await;
    let expired = NewJob::new("x")
        .start(esker_coord::Start::At(0))
        .expires_in(Duration::from_secs(1));
    for name in ["live", "dead"] {
        let queue = store.inspected_queue(name).unwrap();
        queue.enqueue_batch(vec![expired.clone(); 251]).await.unwrap();
    }
    store
        .inspected_queue("dead")
        .unwrap()
        .sweep_expired()
        .await
        .unwrap();
    store
        .stream("s")
        .unwrap()
        .publish_batch(vec!["x"; 5001])
        .await
        .unwrap();
    (folder, store)
}

/// Makes the removal of the last job of each queue fail, and that of the last event.
const REFUSE_LAST_ITEMS: &str = "
    CREATE TRIGGER refuse_live AFTER DELETE ON esker_jobs WHEN OLD.id = 251
        BEGIN SELECT RAISE(ABORT, 'refused'); END;
    CREATE TRIGGER refuse_dead AFTER DELETE ON esker_dead_jobs WHEN OLD.id = 502
        BEGIN SELECT RAISE(ABORT, 'refused'); END;
    CREATE TRIGGER refuse_event AFTER DELETE ON esker_stream_events WHEN OLD.stream_and_offset & 0xffff = 5001
        BEGIN SELECT RAISE(ABORT, 'refused'); END";

#[tokio::test]
async fn ci_18_the_other_bulk_commands_say_how_far_they_came() {
    let (folder, _store) = with_work_for_several_slices().await;
    connect(&folder).execute_batch(REFUSE_LAST_ITEMS).unwrap();

    for (line, progress) in [
        ("queue sweep live", "250 moved so far, 1 left"),
        ("queue redrive dead --all", "250 redriven so far, 1 left"),
        ("stream trim s 5001", "5,000 deleted so far"),
    ] {
        let (code, output) = run(&folder, None, &words(line));
        assert!(code == 1 && output.contains(progress), "{output}");
    }
}

#[tokio::test]
async fn ci_18_the_dashboard_says_how_far_a_failed_action_came() {
    let (folder, store) = with_work_for_several_slices().await;
    connect(&folder).execute_batch(REFUSE_LAST_ITEMS).unwrap();

    let problem = dashboard::act(&store, b"action=delete&name=dead", "")
        .await
        .unwrap_err();
    assert!(problem.1.contains("250 deleted, 1 left"), "{problem:?}");
}

/// Returns `true` once a process has a handler for SIGTERM.
#[cfg(target_os = "linux")]
fn catches_sigterm(child: &Child) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = u64::from_str_radix(mask.unwrap().trim(), 16).unwrap();
    caught & 1 << (Signal::TERM.as_raw() - 1) != 0
}

#[cfg(target_os = "linux")]
fn has_opened_the_store(child: &Child) -> bool {
    let files = std::fs::read_dir(format!("/proc/{}/fd", child.id())).unwrap();
    files
        .filter_map(|file| std::fs::read_link(file.ok()?.path()).ok())
        .any(|path| path.ends_with("esker.db"))
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn ci_18_the_other_bulk_commands_print_their_results_and_exit_with_130_at_a_signal() {
    let (folder, _store) = with_work_for_several_slices().await;
    let conn = connect(&folder);

    for (line, verb) in [
        ("queue sweep live", "moved"),
        ("queue purge dead", "deleted"),
        ("stream trim s 5001", "deleted"),
    ] {
        // The write lock keeps the command from finishing before it has got the signal.
        conn.execute_batch("BEGIN IMMEDIATE").unwrap();
        let mut command = start(&folder, &words(line));
        // The handler exists a moment before the command listens to it. The store is opened after that.
        poll_while!(!(catches_sigterm(&command) && has_opened_the_store(&command)));
        kill_process(Pid::from_child(&command), Signal::TERM).unwrap();
        let mut errors = BufReader::new(command.stderr.take().unwrap()).lines();
        errors.next().unwrap().unwrap();
        conn.execute_batch("COMMIT").unwrap();

        let done = command.wait_with_output().unwrap();
        assert!(
            done.status.code() == Some(130) && done.stdout.starts_with(verb.as_bytes()),
            "{line}: {done:?}"
        );
    }
}

#[tokio::test]
async fn ci_18_an_interrupted_redrive_prints_its_exact_count() {
    let (folder, conn) = with_many_dead_jobs().await;
    conn.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut child = command(&folder, &words("queue redrive q --all --json"))
        .env("ESKER_LOG_LEVEL", "esker_jobs::bulk=debug")
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("a bulk command begins")));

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

#[tokio::test]
async fn ci_35_the_command_sends_a_number_with_all_its_digits() {
    const NUMBER: &str = "123456789012345678901234";
    let folder = tempdir().unwrap();
    let store = esker_coord::open(folder.path().join("esker.db").to_str().unwrap())
        .await
        .unwrap();
    let queue = store.inspected_queue("q").unwrap();
    let id = queue.enqueue("x").await.unwrap();
    for command in ["signal", "send"] {
        assert_eq!(
            run(
                &folder,
                Some("esker.db"),
                &["queue", command, "q", "1", command, NUMBER]
            )
            .0,
            0
        );
    }

    let values: Vec<_> = queue
        .steps(id)
        .await
        .unwrap()
        .into_iter()
        .filter_map(|step| step.value)
        .collect();
    assert_eq!(values, [NUMBER.into(), NUMBER.into()]);
}

#[tokio::test]
async fn ci_31_a_redrive_of_all_jobs_names_only_the_cause_that_applies() {
    let folder = tempdir().unwrap();
    let store = esker_coord::open(folder.path().join("esker.db").to_str().unwrap())
        .await
        .unwrap();
    let queue = store.inspected_queue("q").unwrap();
    let job = NewJob::new("x").unique("key", esker_coord::Repeat::default());
    queue.enqueue(job.clone()).await.unwrap();
    queue
        .work_ready(async |_| Err(JobError::fail("down")))
        .await
        .unwrap();
    queue.enqueue(job).await.unwrap();

    let (code, text) = run(&folder, Some("esker.db"), &["queue", "redrive", "q", "--all"]);
    assert!(
        code == 1 && text.contains("unique key") && !text.contains("refund"),
        "{text}"
    );
}

/// The fewest statements or reads that the overview and the metrics take. Background work can only add some.
async fn cost_of_overview(store: &Store, counter: &str) -> u64 {
    let read_counter = || {
        let counters = esker_coord_runtime::engine(store).counters();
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
