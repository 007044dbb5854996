//! The program `esker-jobs` as a process. The tests of `esker` cover the commands that both programs share.
#![cfg(test)]
#![cfg(unix)]

use std::process::Command;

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
