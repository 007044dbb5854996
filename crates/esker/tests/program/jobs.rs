//! `queue work`, the controls of queues and schedules, and `dashboard`.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::Stdio,
};

use esker_coord::QueueOptions;
use esker_testing::poll_while;
use rustix::process::Signal;
use serde_json::json;

use crate::support::{Folder, RunningProgram, signal, wait_for_line, with_store, words};

/// Starts a worker with a shell script, and returns its standard error too.
fn work(
    folder: &Folder,
    options: &str,
    script: &str,
) -> (RunningProgram, BufReader<std::process::ChildStderr>) {
    let mut command = folder.esker(words(&format!("queue work q {options} --exec sh -c")));
    let mut child = command.arg(script).stderr(Stdio::piped()).spawn().unwrap();
    let errors = BufReader::new(child.stderr.take().unwrap());
    (RunningProgram(child), errors)
}

#[test]
fn cj_23_the_exit_code_of_a_program_decides_about_its_job() {
    let folder = Folder::new();
    let enqueue = |payloads: &[&'static str]| {
        with_store(&folder, async |store| {
            let options = QueueOptions {
                backoff_base_s: 1000,
                ..QueueOptions::default()
            };
            store
                .queue("q", options)
                .unwrap()
                .enqueue_batch(payloads.iter().copied())
                .await
                .unwrap();
        });
    };
    let job = |id| folder.json(&["queue", "show", "q", id]);
    enqueue(&["0", "65", "75", "3"]);
    let script = r#"read -r code; echo "job $ESKER_JOB_ID, attempt $ESKER_ATTEMPT" >&2; exit $code"#;
    let (worker, _errors) = work(&folder, "--concurrency 1", script);
    poll_while!(job("4")["last_error"].is_null(), std::thread::yield_now());
    assert_eq!(worker.stop(), Some(0));
    enqueue(&["hangs"]);
    let (worker, _errors) = work(&folder, "--timeout 1", "sleep 1000");
    poll_while!(job("5")["last_error"].is_null(), std::thread::yield_now());
    assert_eq!(worker.stop(), Some(0));
    let left = folder.json(&words("queue jobs q --state scheduled"));
    let left: Vec<_> = left
        .as_array()
        .unwrap()
        .iter()
        .map(|job| json!([job["id"], job["attempts"], job["last_error"]]))
        .collect();
    assert_eq!(
        left,
        [
            json!([3, 0, null]),
            json!([4, 1, "job 4, attempt 1"]),
            json!([5, 1, "timed out"])
        ]
    );
    assert_eq!(job("2")["last_error"], "job 2, attempt 1");
    assert_eq!(folder.run(&words("queue show q 1")).code, Some(1));
}

#[test]
fn cj_23_the_error_of_a_timeout_has_the_programs_standard_error() {
    for script in [
        "echo stuck >&2; exec sleep 1000",
        "trap '' TERM; echo stuck >&2; exec sleep 1000",
    ] {
        let folder = Folder::new();
        folder.ok(&words("queue enqueue q x --attempts 1"));
        let error = || folder.json(&words("queue show q 1"))["last_error"].take();
        let (_worker, _errors) = work(&folder, "--timeout 2 --grace 1", script);
        poll_while!(error().is_null(), std::thread::yield_now());
        assert_eq!(error(), "timed out: stuck");
    }
}

#[test]
fn cq_11_the_queue_of_a_hook_can_be_paused_before_its_first_job() {
    let folder = Folder::new();
    folder.write(
        "esker.toml",
        "[[hook]]\nname = 'bot'\nfilter = { kinds = [1] }\nexec = 'true'\n",
    );
    folder.ok(&words("queue enqueue q x"));
    assert_eq!(folder.ok(&words("queue pause hook.bot")), "hook.bot: paused\n");
    assert_eq!(folder.run(&words("queue pause hook.bit")).code, Some(1));
}

#[test]
fn cq_11_a_switch_may_come_before_the_queue() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue q x"));
    for line in ["queue configure --fair q", "queue configure --isolate q"] {
        assert_eq!(folder.ok(&words(line)), "q: fair\n");
    }
    assert_eq!(
        folder.ok(&words("queue configure --fair false q")),
        "q: no limits\n"
    );
    for line in ["queue configure q --fair no", "queue configure --fair"] {
        assert_eq!(folder.run(&words(line)).code, Some(2), "{line}");
    }
}

#[test]
fn cj_23_a_stop_ends_the_program_and_its_children_and_gives_the_job_back() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue q x"));
    let missing = folder.run(&words("queue work q --exec ./missing"));
    assert!(
        missing.code == Some(1) && missing.stderr.contains("cannot start `./missing`"),
        "{missing:?}"
    );
    for script in [
        "sleep 1000 & echo started >&2; wait",
        "trap '' TERM; sleep 1000 & echo started >&2; wait",
    ] {
        let mut command = folder.esker(words("queue work q --drain 0 --grace 1 --exec sh -c"));
        let mut child = command
            .arg(script)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut output, mut errors) = (
            child.stdout.take().unwrap(),
            BufReader::new(child.stderr.take().unwrap()),
        );
        wait_for_line(&mut errors, "started");
        assert_eq!(RunningProgram(child).stop(), Some(0));
        // The pipe ends only when no process has it any more.
        output.read_to_end(&mut Vec::new()).unwrap();
        let job = folder.json(&words("queue show q 1"));
        assert_eq!(json!([job["state"], job["attempts"]]), json!(["pending", 0]));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn cj_23_a_stop_lets_programs_finish_in_time() {
    for (flags, end, left) in [
        ("--grace 1", "exit 0", json!([])),
        ("--drain 1000", "exit 3", json!([1])),
        ("--drain 1", "sleep 1000", json!([0])),
    ] {
        let folder = Folder::new();
        folder.ok(&words("queue enqueue q x"));
        let script = format!("touch began; until test -e go; do sleep 0.01; done; {end}");
        let (mut worker, mut errors) = work(&folder, flags, &script);
        poll_while!(!folder.path("began").exists(), std::thread::yield_now());
        signal(&worker.0, Signal::TERM);
        wait_for_line(&mut errors, "stopping");
        folder.write("go", "");
        assert!(worker.0.wait().unwrap().success());
        let jobs = folder.json(&words("queue jobs q"));
        let attempts: Vec<_> = jobs
            .as_array()
            .unwrap()
            .iter()
            .map(|job| &job["attempts"])
            .collect();
        assert_eq!(json!(attempts), left, "{end}");
    }
}

#[test]
fn ci_07_a_worker_serves_the_depth_and_age_of_queues_and_its_own_runs() {
    let folder = Folder::new();
    for line in [
        "queue enqueue q x",
        "queue enqueue a\"b\\ x",
        "queue pause a\"b\\",
    ] {
        folder.ok(&words(line));
    }
    let (_worker, mut errors) = work(&folder, "--metrics 127.0.0.1:0", "exit 65");
    let mut line = String::new();
    errors.read_line(&mut line).unwrap();
    let address = line.split('/').nth(2).unwrap();
    let has = |sample: &str| {
        let (mut socket, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
        write!(socket, "GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        socket.read_to_string(&mut answer).unwrap();
        answer.lines().any(|line| line == sample)
    };
    let age = r#"esker_queue_oldest_ready_seconds{queue="a\"b\\"}"#;
    poll_while!(
        !has(r#"esker_queue_jobs{queue="q",state="dead"} 1"#) || has(&format!("{age} 0")),
        std::thread::yield_now()
    );
    assert!(has(r#"esker_jobs_total{queue="q",result="dead"} 1"#));
    // No job has had this outcome (CJ-16).
    assert!(has(r#"esker_jobs_total{queue="q",result="done"} 0"#));
    assert!(has(r#"esker_queue_paused{queue="a\"b\\"} 1"#) && has(r#"esker_queue_paused{queue="q"} 0"#));
}

#[test]
fn cj_23_a_closed_terminal_stops_the_worker_and_its_program() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue q x"));
    // The tests may run under `nohup`.
    let mut child = std::process::Command::new("env")
        .args(["--default-signal=HUP", env!("CARGO_BIN_EXE_esker")])
        .args(words("queue work q --drain 0 --store esker.db --exec sh -c"))
        .arg("echo started >&2; exec sleep 1000")
        .current_dir(folder.path(""))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut errors = BufReader::new(child.stderr.take().unwrap());
    wait_for_line(&mut errors, "started");
    signal(&child, Signal::HUP);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    wait_for_line(&mut errors, "1 given back");
}

#[test]
fn cj_12_the_command_line_gives_jobs_keys() {
    let folder = Folder::new();
    let ok = |line| folder.ok(&words(line));
    assert_eq!(["a", "b"].map(|_| ok("queue enqueue u x --unique k")), ["1\n"; 2]);
    for _ in 0..3 {
        ok("queue enqueue s x --serial k --serial-limit 2");
    }
    with_store(&folder, async |store| {
        let queue = store.queue("s", QueueOptions::default()).unwrap();
        let claimed = queue.claim_batch("w", 9).await.unwrap();
        assert_eq!(claimed.len(), 2);
        let error = format!("first {} last", "é".repeat(900));
        claimed[0].fail(Some(&error)).await.unwrap();
    });
    let (live, dead) = (ok("queue jobs s"), ok("queue dead s"));
    assert!(live.contains(" running ") && live.contains(" ready "), "{live}");
    assert!(
        dead.contains("first é") && dead.contains("é…é") && dead.ends_with("é last\n"),
        "{dead}"
    );
}

#[test]
fn cj_12_a_redrive_that_leaves_a_job_dead_fails() {
    let folder = Folder::new();
    let ok = |line| folder.ok(&words(line));
    ok("queue enqueue q x --unique k --attempts 1");
    let (worker, _errors) = work(&folder, "--concurrency 1", "seq 1000 >&2; exit 1");
    poll_while!(
        folder.json(&words("queue show q 1"))["died_at"].is_null(),
        std::thread::yield_now()
    );
    assert_eq!(worker.stop(), Some(0));
    let shown = ok("queue show q 1");
    assert!(
        shown.contains("last error    …") && shown.contains("999\n              1000\n"),
        "{shown}"
    );
    ok("queue enqueue q y --unique k");
    for line in [
        "queue redrive q 1",
        "queue redrive q --all",
        "queue enqueue q --lines --unique k",
    ] {
        let done = folder.run(&words(line));
        assert!(
            done.code != Some(0) && done.stderr.contains("unique"),
            "{line}: {done:?}"
        );
    }
}

#[test]
fn cq_11_the_command_line_controls_queues_and_schedules() {
    let folder = Folder::new();
    let ok = |line| folder.ok(&words(line));
    ok("queue enqueue q x");
    assert_eq!(ok("queue pause q"), "q: paused\n");
    assert_eq!(
        ok("queue configure q --concurrency 20 --rate 100/1m --fair"),
        "q: paused, 20 at a time, 100 per 60 s, fair\n"
    );
    assert!(ok("queue list").contains("paused, 20 at a time"));
    assert_eq!(
        folder.json(&words("queue list"))[0]["settings"]["rate"],
        json!({ "jobs": 100, "seconds": 60 })
    );
    ok("queue configure q --concurrency none --rate none --fair false");
    assert_eq!(ok("queue resume q"), "q: no limits\n");
    ok("queue signal q 1 approval true");
    assert!(ok("queue show q 1").contains("approval: saved true"));
    ok("schedule add s @daily q x");
    ok("schedule pause s");
    assert_eq!(folder.json(&words("schedule list"))[0]["paused"], true);
    for (line, reason) in [
        ("queue pause typo", "no queue `typo`"),
        ("queue configure q --rate 5", "100/1m"),
        ("queue configure q --concurrency 0", "from 1 to"),
        ("queue signal q 1 approval false", "too late"),
        ("queue signal q 9 approval", "no job 9"),
        ("queue signal q 1 other yes", "JSON"),
        ("schedule resume typo", "no schedule `typo`"),
    ] {
        let done = folder.run(&words(line));
        assert!(
            done.code != Some(0) && done.stderr.contains(reason),
            "{line}: {done:?}"
        );
    }
}

#[test]
fn ci_04_the_dashboard_serves_those_who_have_its_link() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue mails x"));
    let mut child = folder
        .esker(words("dashboard --listen 127.0.0.1:0"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let link = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let dashboard = RunningProgram(child);
    let (address, query) = link.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let get = |query: &str, cookie: &str| {
        let (mut socket, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
        write!(socket, "GET /{query} HTTP/1.0\r\nCookie: {cookie}\r\n\r\n").unwrap();
        socket.read_to_string(&mut answer).unwrap();
        answer
    };
    assert!(get("", "").starts_with("HTTP/1.0 403"));
    let signed_in = get(query, "");
    let cookie = signed_in
        .split_once("set-cookie: ")
        .unwrap()
        .1
        .split_once(';')
        .unwrap()
        .0;
    for last_character in ["", "~"] {
        let altered = |secret: &str| format!("{}{last_character}", &secret[..secret.len() - 1]);
        assert!(get(&altered(query), "").starts_with("HTTP/1.0 403"));
        assert!(get("", &altered(cookie)).starts_with("HTTP/1.0 403"));
    }
    assert!(get("", cookie).contains(">mails</a>"));
    assert!(get("metrics", "").contains("esker_queue_jobs{queue=\"mails\",state=\"ready\"} 1\n"));
    assert_eq!(dashboard.stop(), Some(0));
}

#[test]
fn cj_23_with_ack_in_sql_a_cancellation_stops_the_program_and_an_acknowledgement_does_not() {
    let folder = Folder::new();
    for _ in 0..2 {
        folder.ok(&words("queue enqueue q x"));
    }
    let script = "trap 'touch stopped$ESKER_JOB_ID; exit 1' TERM; touch began$ESKER_JOB_ID; \
        until test -e go; do sleep 0.01; done; touch ended$ESKER_JOB_ID";
    let (worker, mut errors) = work(&folder, "--concurrency 2 --ack-in-sql --drain 100", script);
    let exists = |name| folder.path(name).exists();
    poll_while!(!exists("began1") || !exists("began2"));
    let connection = esker_coord::sqlite::rusqlite::Connection::open(folder.path("esker.db")).unwrap();
    let ack = "INSERT INTO esker_ack_job (id, token) SELECT id, token FROM esker_jobs WHERE id = 1";
    connection.execute_batch(ack).unwrap();
    // This makes the worker check both claims.
    folder.ok(&words("queue cancel q 2"));
    poll_while!(!exists("stopped2"));
    folder.write("go", "");
    assert_eq!(worker.stop(), Some(0));
    assert!(exists("ended1") && !exists("ended2"));
    wait_for_line(
        &mut errors,
        "1 done, 0 to be retried, 0 dead, 0 given back, 1 lost",
    );
}

#[test]
fn cd_07_a_worker_runs_the_schedules_of_the_store() {
    let folder = Folder::new();
    folder.ok(&["schedule", "add", "tick", "@every 1s", "q", "x", "--latest-only"]);
    assert_eq!(folder.json(&words("schedule list"))[0]["latest_only"], true);
    let (worker, _errors) = work(&folder, "--concurrency 1", "touch ran");
    poll_while!(!folder.path("ran").exists());
    assert_eq!(worker.stop(), Some(0));
    assert_eq!(folder.json(&words("lock list")), json!([]));
}

#[test]
fn ci_29_the_command_lists_and_counts_the_jobs_of_all_queues_by_tenant_and_key() {
    let folder = Folder::new();
    for arguments in [
        "csv 1 --tenant acme --tenant-limit 1",
        "pdf 2 --tenant acme --tenant-limit 1 --serial ada --delay 1h",
        "pdf 3 --tenant other --tenant-limit 1 --unique ada",
    ] {
        folder.json(&words(&format!("queue enqueue {arguments}")));
    }

    let listed = |arguments: &str| folder.json(&words(&format!("queue jobs {arguments}")));
    for (arguments, expected) in [
        ("--tenant acme", vec![1, 2]),
        ("--key ada", vec![2, 3]),
        ("--tenant acme --key ada", vec![2]),
        ("csv --tenant acme", vec![1]),
        ("--tenant acme --state scheduled", vec![2]),
        ("--tenant nobody", vec![]),
    ] {
        let jobs = listed(arguments);
        let ids: Vec<_> = jobs.as_array().unwrap().iter().map(|job| &job["id"]).collect();
        assert_eq!(json!(ids), json!(expected), "{arguments}");
    }
    let job = &listed("--key ada")[0];
    assert_eq!(
        [&job["queue"], &job["tenant"], &job["serial_key"]],
        ["pdf", "acme", "ada"]
    );
    let counts = listed("--tenant acme --count");
    assert_eq!(
        [&counts["ready"], &counts["scheduled"], &counts["dead"]],
        [1, 1, 0]
    );
}
