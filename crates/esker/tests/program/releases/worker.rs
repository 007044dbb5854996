//! What the worker of `fixtures/coordination.rs` left when it stopped, a free lock, and a schedule added at run time.

use std::{
    future::{Ready, ready},
    path::Path,
    sync::{Arc, Mutex},
};

use esker_coord::{
    BatchContext, Clock, JobContext, JobError, QueueOptions, Store, Task, Worker, WorkflowContext,
    postgres::{Options, PostgresEngine},
    sqlite::{Settings, SqliteEngine},
};
use serde::{Deserialize, Serialize};

use super::LONG_WAIT;

type Log = Arc<Mutex<Vec<String>>>;

#[derive(Serialize, Deserialize)]
struct Trip;

impl Task for Trip {
    const QUEUE: &str = "trips";
}

#[derive(Serialize, Deserialize)]
struct Parcel;

impl Task for Parcel {
    const QUEUE: &str = "parcels";
}

fn note(log: &Log, line: String) {
    log.lock().unwrap().push(line);
}

/// Empties the log, and returns its lines in alphabetical order.
fn drain(log: &Log) -> Vec<String> {
    let mut lines = std::mem::take(&mut *log.lock().unwrap());
    lines.sort();
    lines
}

/// The work of a saved step, which must not run.
fn repeat<T>(log: &Log) -> Ready<Result<T, JobError>> {
    note(log, "a saved step ran again".into());
    ready(Err(JobError::fail("repeated")))
}

async fn trip(_: Trip, job: WorkflowContext<Log>) -> Result<(), JobError> {
    let log = job.state();
    let declined = job.step("card", || repeat::<String>(log)).await.unwrap_err();
    let receipt: String = job.step("wallet", || repeat(log)).await?;
    job.sleep("rest", LONG_WAIT).await?;
    note(log, format!("trip: {}, {receipt}", declined.message()));
    Ok(())
}

async fn parcel(_: Parcel, job: JobContext<Log>) -> Result<(), JobError> {
    let log = job.state();
    let weight: u8 = job.step("weigh", || repeat(log)).await?;
    let label: String = job.step("label", || repeat(log)).await?;
    job.sleep("rest", LONG_WAIT).await?;
    note(log, format!("parcel: {weight}, {label}"));
    Ok(())
}

async fn consume(name: &str, batch: BatchContext<Log>) -> Result<(), JobError> {
    for event in batch.events() {
        let item = str::from_utf8(event.payload.as_bytes())?;
        note(batch.state(), format!("{name}: {item} #{}", batch.attempt()));
    }
    Ok(batch.save().await?)
}

async fn open(url: &str, clock: Clock) -> Store {
    if url.starts_with("postgres") {
        let options = Options {
            clock: Some(clock),
            ..Options::default()
        };
        Store::new(PostgresEngine::open(url, options).await.unwrap())
    } else {
        let settings = Settings {
            clock,
            ..Settings::default()
        };
        Store::new(SqliteEngine::open(Path::new(url), settings).unwrap())
    }
}

pub(super) async fn check(url: &str) {
    let clock = Clock::manual(Clock::system().now());
    let store = open(url, clock.clone()).await;
    check_fence(&store).await;

    let log = Log::default();
    let worker = Worker::with_state(&store, Arc::clone(&log))
        .workflow(trip)
        .task(parcel)
        .consumer("sales", "totals", |batch| consume("totals", batch))
        .consumer("sales", "audit", |batch| consume("audit", batch));

    // Each consumer continues at its offset, and the failing one with its second attempt. The jobs still sleep.
    store.stream("sales").unwrap().publish("jam").await.unwrap();
    assert_eq!(worker.run_ready().await.unwrap().claimed, 0);
    assert_eq!(
        drain(&log),
        [
            "audit: cake #1",
            "audit: cups #2",
            "audit: jam #1",
            "totals: jam #1"
        ]
    );

    // The schedule was added after the jobs fell asleep, so they wake before it is due.
    let schedules = store.inspect().await.unwrap().schedules;
    let schedule = schedules.iter().find(|found| found.name == "digest for ada");
    let due = schedule.unwrap().next;
    clock.set(due + 60);
    let report = worker.run_ready().await.unwrap();
    assert_eq!((report.claimed, report.acked), (2, 2));
    assert_eq!(drain(&log), ["parcel: 2, fragile", "trip: declined, receipt"]);

    let digests = store.queue("digests", QueueOptions::default()).unwrap();
    let fired = digests.claim_batch("new", 10).await.unwrap();
    let fired: Vec<_> = fired
        .iter()
        .map(|claim| (claim.job().payload.as_bytes(), claim.job().priority))
        .collect();
    assert_eq!(fired, [(&br#"{"user":"ada"}"#[..], 3)]);
    store.close().await;
}

/// The next holder's fence is above those of the release's holders.
async fn check_fence(store: &Store) {
    let published = store.stream("fences").unwrap().read_since(0, 10).await.unwrap();
    let fences: Vec<i64> = published
        .iter()
        .map(|event| event.payload_as().unwrap())
        .collect();
    assert_eq!(fences.len(), 3);
    let lock = store.try_lock("export", "new", 30).await.unwrap().unwrap();
    assert!(fences.iter().all(|fence| lock.fence() > *fence), "{fences:?}");
}
