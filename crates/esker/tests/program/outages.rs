//! Long-running commands continue after an outage of the database.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
};

use esker_coord::{
    Queue, QueueOptions, Store, WakeReceiver,
    postgres::{Options, PostgresEngine},
};
use esker_testing::{poll_while, postgres::Database, wire::Wire};
use rustix::process::Signal;

use crate::support::{Folder, RunningProgram, signal, wait_for_line, words};

/// The log line of a command whose database failed.
const FAILED: &str = "the database failed; retrying";

#[test]
#[ignore = "needs PostgreSQL"]
fn after_an_outage_tail_continues_with_the_next_event() {
    let (database, folder) = (Database::new(), Folder::new());
    let publish = |payload| folder.ok(&["stream", "publish", "s", payload, "--store", &database.url()]);
    publish("before");
    let wire = Wire::to(&database.url());
    let args = [
        "stream",
        "tail",
        "s",
        "--after",
        "0",
        "--json",
        "--store",
        wire.url(),
    ];
    let mut tail = RunningProgram::start(&folder, &args);
    let mut lines = BufReader::new(tail.0.stdout.take().unwrap()).lines();
    let mut next = || -> serde_json::Value {
        let line = lines.next().expect("the tail continues").unwrap();
        serde_json::from_str(&line).unwrap()
    };
    assert_eq!(next()["payload"], "before");
    let mut errors = BufReader::new(tail.0.stderr.take().unwrap());
    wire.cut();
    wait_for_line(&mut errors, FAILED);
    publish("meanwhile");
    wire.mend();
    assert_eq!(next()["payload"], "meanwhile");
    publish("after");
    assert_eq!(next()["payload"], "after");
    assert_eq!(tail.stop(), Some(130));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn after_an_outage_schedule_run_catches_up_on_every_boundary() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    folder.ok(&[
        "schedule",
        "add",
        "tick",
        "@every 1s",
        "ticks",
        "now",
        "--store",
        &url,
    ]);
    let wire = Wire::to(&url);
    let args = ["schedule", "run", "--ttl", "2", "--store", wire.url()];
    let mut runner = RunningProgram::start(&folder, &args);
    let boundaries = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let engine = PostgresEngine::open(&url, Options::default()).await.unwrap();
        let store = Store::new(engine);
        let queue = store.queue("ticks", QueueOptions::default()).unwrap();
        let mut wakes = queue.listen().await.unwrap();
        let mut boundaries = wait_and_claim(&queue, &mut wakes).await;
        let mut errors = BufReader::new(runner.0.stderr.take().unwrap());
        wire.cut();
        wait_for_line(&mut errors, FAILED);
        boundaries.extend(claim(&queue).await);
        wire.mend();
        boundaries.extend(wait_and_claim(&queue, &mut wakes).await);
        assert_eq!(runner.stop(), Some(0));
        boundaries.extend(claim(&queue).await);
        store.close().await;
        boundaries
    });
    let all = (boundaries[0]..).take(boundaries.len());
    assert_eq!(boundaries, all.collect::<Vec<_>>());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn ci_13_a_worker_is_always_healthy_and_ready_only_while_it_can_take_jobs() {
    let database = Database::new();
    let folder = Folder::new();
    folder.ok(&["queue", "enqueue", "q", "x", "--store", &database.url()]);
    let wire = Wire::to(&database.url());
    wire.cut();
    let mut args = words("queue work q --metrics 127.0.0.1:0 --drain 100 --store");
    args.extend([wire.url(), "--exec", "sh", "-c"]);
    args.push("touch began; until test -e go; do sleep 0.01; done");
    let mut worker = RunningProgram::start(&folder, &args);
    let mut errors = BufReader::new(worker.0.stderr.take().unwrap()).lines();
    let announced = errors.next().unwrap().unwrap();
    let address = announced.split('/').nth(2).unwrap();
    let answers = |path: &str, status: &str, text: &str| {
        let mut socket = TcpStream::connect(address).unwrap();
        write!(socket, "GET /{path} HTTP/1.0\r\n\r\n").unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        answer.split(' ').nth(1) == Some(status) && answer.trim_end().ends_with(text)
    };
    let becomes = |status: &str, text: &str| {
        poll_while!(!answers("readyz", status, text));
        assert!(answers("healthz", "200", "ok"));
    };
    becomes("503", "waiting for the database");
    wire.mend();
    becomes("200", "ok");
    poll_while!(!folder.path("began").exists());
    wire.cut();
    becomes("503", "the database does not answer");
    wire.mend();
    becomes("200", "ok");
    signal(&worker.0, Signal::TERM);
    becomes("503", "stopping");
    folder.write("go", "");
    assert!(worker.0.wait().unwrap().success());
}

/// Claims all jobs, and returns their boundaries.
async fn claim(queue: &Queue) -> Vec<i64> {
    let claimed = queue.claim_batch("w", 1_000).await.unwrap();
    claimed
        .iter()
        .map(|handle| handle.job().boundary.unwrap())
        .collect()
}

/// Waits for at least one job, and returns the boundaries of all.
async fn wait_and_claim(queue: &Queue, wakes: &mut WakeReceiver) -> Vec<i64> {
    loop {
        let boundaries = claim(queue).await;
        if !boundaries.is_empty() {
            return boundaries;
        }
        wakes.recv().await.unwrap();
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn cj_39_a_worker_exits_without_the_answers_of_a_silent_database() {
    let (database, folder) = (Database::new(), Folder::new());
    folder.ok(&["queue", "enqueue", "q", "x", "--store", &database.url()]);
    let wire = Wire::to(&database.url());
    let args = [
        "queue",
        "work",
        "q",
        "--store",
        wire.url(),
        "--exec",
        "sh",
        "-c",
        "touch begun; sleep 600",
    ];
    let mut worker = RunningProgram::start(&folder, &args);
    let mut errors = BufReader::new(worker.0.stderr.take().unwrap());
    poll_while!(!folder.path("begun").exists());

    wire.stall();
    assert_eq!(worker.stop(), Some(0));
    wait_for_line(&mut errors, "exiting without them");
}
