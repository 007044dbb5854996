//! `lock`: listing and releasing locks, and running commands under one.

use std::{
    io::{BufReader, Read as _},
    process::{ChildStdout, Stdio},
};

use esker_testing::{poll_while, postgres::Database, wire::Wire};
use rustix::{
    fs::{Mode, OFlags, open},
    process::Signal,
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};

use crate::support::{Folder, RunningProgram, signal, wait_for_line, with_store};

#[test]
fn a_held_lock_is_listed_and_can_be_released() {
    let folder = Folder::new();
    with_store(&folder, async |store| {
        store.try_lock("report", "host-1", 1000).await.unwrap().unwrap();
    });
    let locks = folder.json(&["lock", "list"]);
    assert_eq!(
        (&locks[0]["name"], &locks[0]["owner"], &locks[0]["fence"]),
        (&"report".into(), &"host-1".into(), &1.into())
    );
    assert!(folder.ok(&["lock", "list"]).contains("host-1"));
    assert_eq!(
        folder.ok(&["lock", "release", "report"]),
        "released report, which was held by host-1\n"
    );
    assert_eq!(folder.json(&["lock", "list"]), serde_json::json!([]));
    let again = folder.run(&["lock", "release", "report"]);
    assert!(
        again.code == Some(1)
            && again
                .stderr
                .contains("no held lock `report` in the store; there are no held locks"),
        "{again:?}"
    );
    let next = with_store(&folder, async |store| {
        store
            .try_lock("report", "host-2", 10)
            .await
            .unwrap()
            .unwrap()
            .fence()
    });
    assert_eq!(next, 2);
}

/// Holds a lock as another program.
fn hold(folder: &Folder, name: &str) {
    with_store(folder, async |store| {
        store.try_lock(name, "host-1", 1000).await.unwrap().unwrap();
    });
}

/// Starts `lock run` with a shell script, and waits until the script runs. On a busy machine, a lock with a ttl of two seconds
/// can be lost before that.
fn start(folder: &Folder, options: &[&str], script: &str) -> (RunningProgram, BufReader<ChildStdout>) {
    let script = format!("echo started; {script}");
    let args = [&["lock", "run", "l"], options, &["--", "sh", "-c", &script]].concat();
    let mut running = RunningProgram::start(folder, &args);
    let mut out = BufReader::new(running.0.stdout.take().unwrap());
    wait_for_line(&mut out, "started");
    (running, out)
}

/// Waits until the program and all processes with its standard output have ended. Returns the exit code and the rest of
/// the output.
fn ended(mut running: RunningProgram, mut out: BufReader<ChildStdout>) -> (Option<i32>, String) {
    let mut rest = String::new();
    out.read_to_string(&mut rest).unwrap();
    (running.0.wait().unwrap().code(), rest)
}

fn stderr(running: &mut RunningProgram) -> String {
    let mut text = String::new();
    running
        .0
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    text
}

#[test]
fn lock_run_passes_the_fence_to_the_command_and_returns_its_exit_code() {
    let folder = Folder::new();
    for (fence, notice) in [(1, "created a new store at esker.db\n"), (2, "")] {
        let done = folder.run(&["lock", "run", "l", "--", "sh", "-c", "echo $ESKER_FENCE; exit 7"]);
        assert_eq!(
            (done.code, done.stdout, done.stderr.as_str()),
            (Some(7), format!("{fence}\n"), notice)
        );
        assert_eq!(folder.json(&["lock", "list"]), serde_json::json!([]));
    }
    let done = folder.run(&["lock", "run", "l", "--", "sh", "-c", "kill -KILL $$"]);
    assert_eq!(done.code, Some(128 + 9), "{done:?}");
    // The command has options of its own, and the variable of the fence is no configuration key.
    let program = env!("CARGO_BIN_EXE_esker");
    let listed = folder.run(&[
        "lock", "run", "l", "--owner", "ada", "--", program, "lock", "list", "--json",
    ]);
    let locks: serde_json::Value = serde_json::from_str(&listed.stdout).unwrap();
    assert!(locks[0]["owner"].as_str().unwrap().starts_with("ada:"), "{locks}");
    assert_eq!((&locks[0]["name"], listed.stderr.as_str()), (&"l".into(), ""));
}

#[test]
fn a_command_that_cannot_start_leaves_the_lock_free() {
    let folder = Folder::new();
    folder.write("text", "no program");
    for (command, code) in [("./none", 127), ("./text", 126)] {
        let done = folder.run(&["lock", "run", "l", "--", command]);
        assert!(
            done.code == Some(code) && done.stderr.contains(&format!("cannot run {command}")),
            "{done:?}"
        );
        assert_eq!(folder.json(&["lock", "list"]), serde_json::json!([]));
    }
    assert_eq!(folder.run(&["lock", "run", "l"]).code, Some(2));
    assert_eq!(
        folder.run(&["lock", "run", "l", "--ttl", "1", "--", "true"]).code,
        Some(2)
    );
    assert_eq!(folder.run(&["lock", "run", " ", "--", "true"]).code, Some(2));
}

#[test]
fn a_command_does_not_run_while_the_lock_is_held() {
    let folder = Folder::new();
    hold(&folder, "l");
    for (wait, message) in [
        (&[][..], "`l` is held by host-1"),
        (&["--wait=0"], "after 0 s, `l` is still held by host-1"),
    ] {
        let args = [&["lock", "run", "l"], wait, &["--", "echo", "ran"]].concat();
        let done = folder.run(&args);
        assert!(
            done.code == Some(1) && done.stdout.is_empty() && done.stderr.contains(message),
            "{done:?}"
        );
    }
    // Two runs with the same owner name exclude each other, too.
    folder.ok(&["lock", "release", "l"]);
    let held = start(&folder, &["--owner", "ada"], "read line");
    let done = folder.run(&["lock", "run", "l", "--owner", "ada", "--", "echo", "ran"]);
    assert_eq!((done.code, done.stdout.as_str()), (Some(1), ""));
    drop(held);
}

#[test]
fn with_wait_a_command_starts_when_the_lock_is_released() {
    let folder = Folder::new();
    hold(&folder, "l");
    let mut running = RunningProgram::start(&folder, &["lock", "run", "l", "--wait", "--", "echo", "ran"]);
    let mut errors = BufReader::new(running.0.stderr.take().unwrap());
    wait_for_line(&mut errors, "waiting for `l`, held by host-1");
    folder.ok(&["lock", "release", "l"]);
    let out = BufReader::new(running.0.stdout.take().unwrap());
    assert_eq!(ended(running, out), (Some(0), "ran\n".into()));

    hold(&folder, "l");
    let mut running = RunningProgram::start(&folder, &["lock", "run", "l", "--wait", "--", "echo", "ran"]);
    let mut errors = BufReader::new(running.0.stderr.take().unwrap());
    wait_for_line(&mut errors, "waiting");
    assert_eq!(running.stop(), Some(130));
}

#[test]
fn the_lock_is_renewed_while_the_command_runs() {
    let folder = Folder::new();
    let (mut running, out) = start(&folder, &["--ttl", "5"], "read line; exit 3");
    let expiry = || {
        let locks = folder.json(&["lock", "list"]);
        let now = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        now + locks[0]["expires_in_s"].as_u64().expect("it is held")
    };
    let first = expiry();
    poll_while!(expiry() < first + 2);
    drop(running.0.stdin.take());
    assert_eq!(ended(running, out), (Some(3), String::new()));
}

#[test]
fn when_the_lock_is_lost_the_command_and_its_processes_are_stopped() {
    let folder = Folder::new();
    for script in ["sleep 1000; true", "trap '' TERM; sleep 1000; sleep 1000"] {
        let (mut running, out) = start(&folder, &["--ttl", "9"], script);
        folder.ok(&["lock", "release", "l"]);
        let errors = stderr(&mut running);
        assert!(
            errors.contains("the lock `l` was lost, and the command was stopped"),
            "{errors}"
        );
        assert_eq!(ended(running, out), (Some(1), String::new()), "{script}");
    }
}

#[test]
fn signals_are_passed_on_and_the_second_one_ends_everything() {
    let folder = Folder::new();
    for (sent, name) in [(Signal::TERM, "TERM"), (Signal::INT, "INT"), (Signal::HUP, "HUP")] {
        let script = format!("trap 'echo bye; exit 5' {name}; echo ready; while :; do sleep 0.05; done");
        let (running, mut out) = start(&folder, &[], &script);
        wait_for_line(&mut out, "ready");
        signal(&running.0, sent);
        assert_eq!(ended(running, out), (Some(5), "bye\n".into()));
        assert_eq!(folder.json(&["lock", "list"]), serde_json::json!([]));
    }
    let (mut running, mut out) = start(&folder, &[], "trap '' INT; echo ready; sleep 1000; sleep 1000");
    wait_for_line(&mut out, "ready");
    let mut errors = BufReader::new(running.0.stderr.take().unwrap());
    signal(&running.0, Signal::INT);
    wait_for_line(&mut errors, "press Ctrl-C again");
    signal(&running.0, Signal::INT);
    assert_eq!(ended(running, out), (Some(130), String::new()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_wait_for_the_lock_is_limited_while_the_store_fails_too() {
    let (database, folder) = (Database::new(), Folder::new());
    // Creates the tables.
    folder.ok(&["lock", "run", "l", "--store", &database.url(), "--", "true"]);
    let wire = Wire::to(&database.url());
    let args = [
        "lock",
        "run",
        "l",
        "--wait=0",
        "--store",
        wire.url(),
        "--",
        "echo",
        "ran",
    ];
    let start = || RunningProgram::start(&folder, &args);
    let mut running = while_a_call_for_a_lock_waits(&database, start, |_| wire.cut());
    let errors = stderr(&mut running);
    assert!(
        errors.contains("`l` was not acquired within 0 s: the database failed"),
        "{errors}"
    );
    let out = BufReader::new(running.0.stdout.take().unwrap());
    assert_eq!(ended(running, out), (Some(1), String::new()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_command_is_stopped_if_the_lock_cannot_be_renewed() {
    let (database, folder) = (Database::new(), Folder::new());
    let wire = Wire::to(&database.url());
    let options = ["--ttl", "9", "--store", wire.url()];
    let (mut running, out) = start(&folder, &options, "exec sleep 600");
    // Each renewal now fails at once, so there are many before the lock expires.
    wire.cut();
    let errors = stderr(&mut running);
    assert!(
        errors.contains("the lock `l` was lost, and the command was stopped"),
        "{errors}"
    );
    assert_eq!(ended(running, out), (Some(1), String::new()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_lock_acquired_after_ctrl_c_is_released_and_the_command_does_not_start() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    folder.ok(&["lock", "run", "l", "--store", &url, "--", "true"]);
    let args = ["lock", "run", "l", "--store", &url, "--", "echo", "ran"];
    let start = || RunningProgram::start(&folder, &args);
    let mut running = while_a_call_for_a_lock_waits(&database, start, |running| {
        signal(&running.0, Signal::INT);
        wait_for_line(
            &mut BufReader::new(running.0.stderr.as_mut().unwrap()),
            "stopping",
        );
    });
    let out = BufReader::new(running.0.stdout.take().unwrap());
    assert_eq!(ended(running, out), (Some(130), String::new()));
    assert_eq!(
        folder.json(&["lock", "list", "--store", &url]),
        serde_json::json!([])
    );
}

#[test]
fn on_a_terminal_only_the_command_answers_ctrl_c() {
    let folder = Folder::new();
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let input = open(name.as_c_str(), OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
    let script = "trap 'echo bye; exit 5' TERM; echo ready; while :; do sleep 0.05; done";
    let mut command = folder.esker(["lock", "run", "l", "--", "sh", "-c", script]);
    command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = RunningProgram(command.spawn().unwrap());
    let mut out = BufReader::new(running.0.stdout.take().unwrap());
    wait_for_line(&mut out, "ready");
    // If SIGINT counted, SIGTERM would be the second signal and end everything at once.
    signal(&running.0, Signal::INT);
    signal(&running.0, Signal::TERM);
    assert_eq!(ended(running, out), (Some(5), "bye\n".into()));
    drop(terminal);
}

/// Starts a command while all calls that need the table of locks are blocked, as by a slow server. `work` runs once a call
/// waits, and the calls continue after it.
fn while_a_call_for_a_lock_waits(
    database: &Database,
    start: impl FnOnce() -> RunningProgram,
    work: impl FnOnce(&mut RunningProgram),
) -> RunningProgram {
    const WAITING: &str =
        "SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = 'esker.locks'::regclass";
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = database.client().await;
        client
            .batch_execute("BEGIN; LOCK TABLE esker.locks")
            .await
            .unwrap();
        let mut running = start();
        poll_while!(client.query_one(WAITING, &[]).await.unwrap().get::<_, i64>(0) == 0);
        work(&mut running);
        client.batch_execute("COMMIT").await.unwrap();
        running
    })
}

#[test]
fn work_46_the_command_and_its_children_end_if_lock_run_is_killed() {
    let folder = Folder::new();
    // `lock run` forwards the hangup once it has started everything.
    let script = "trap '' HUP; sleep 600 & trap 'kill -KILL $PPID' HUP; kill -HUP $PPID; wait; wait";
    // This returns once no process has the output open.
    assert_eq!(
        folder.run(&["lock", "run", "l", "--", "sh", "-c", script]).code,
        None
    );
}
