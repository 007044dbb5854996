//! Long-running commands continue after an outage of the database.

use std::io::{BufRead as _, BufReader};

use esker_coord::{
    Queue, QueueOptions, Store, WakeReceiver,
    postgres::{Options, PostgresEngine},
};
use esker_testing::{postgres::Database, wire::Wire};

use crate::support::{Folder, Running, wait_for_line};

/// The log line of a command whose database failed.
const FAILED: &str = "the database failed; retrying";

#[test]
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
    let mut tail = Running::start(&folder, &args);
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
    let mut runner = Running::start(&folder, &args);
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
