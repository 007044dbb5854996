//! Commands on many jobs or events that fail, are interrupted or leave some out (CI-18, CI-31).

#[cfg(target_os = "linux")]
use std::process::Child;
use std::{
    io::{BufRead as _, BufReader},
    time::Duration,
};

use esker_coord::{JobError, NewJob, Store};
use esker_dashboard::internal as dashboard;
use esker_db_sqlite::rusqlite::Connection;
#[cfg(target_os = "linux")]
use esker_testing::poll_while;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::{TempDir, tempdir};

#[cfg(target_os = "linux")]
use super::start;
use super::{command, connect, new_store, run, words};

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
