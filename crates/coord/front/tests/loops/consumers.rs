//! The consumers and outboxes of a typed worker (CS-13 to CS-15, CS-17, CO-03).

mod batches;
mod failures;
mod handovers;
mod outboxes;
mod versions;

use std::{future::pending, time::Duration};

use esker_coord::{
    BatchContext, CancellationToken, ConsumerOptions, JobError, Result, Store, Stream, WorkOptions,
    WorkReport, Worker,
};
use tokio::{
    task::{JoinHandle, spawn},
    time::{Instant, sleep},
};

use crate::{worker::Log, world::World};

const MOMENT: Duration = Duration::from_millis(10);

/// Logs the batch's offsets, and acts on the payloads of its events.
async fn handle(batch: BatchContext<Log>) -> Result<(), JobError> {
    let offsets: Vec<_> = batch.events().iter().map(|event| event.offset).collect();
    batch.state().add(format!("{offsets:?}"));

    let has = |payload: &str| {
        batch
            .events()
            .iter()
            .any(|event| event.payload.as_bytes() == payload.as_bytes())
    };
    if has("slow") {
        sleep(Duration::from_secs(2)).await;
    }
    if has("hangs") {
        pending::<()>().await;
    }
    assert!(!has("panics"), "on purpose");
    if has("fails") {
        return Err(JobError::fail("on purpose"));
    }
    if has("later") {
        return Err(JobError::retry_in("on purpose", Duration::from_secs(5)));
    }
    if has("snoozes") {
        return Err(JobError::snooze_for(Duration::from_secs(3)));
    }

    if !has("forgets") {
        batch.save().await?;
    }
    if has("fails late") {
        return Err(JobError::retry("after the save"));
    }
    Ok(())
}

fn worker(store: &Store, log: &Log, options: ConsumerOptions) -> Worker<Log> {
    let failures = log.clone();
    Worker::with_state(store, log.clone())
        .consumer_with("s", "c", options, handle)
        .on_consumer_error(move |failure| {
            let (first, last, attempt) = (failure.first_offset, failure.last_offset, failure.attempt);
            let error = failure.error.split([',', ';']).next().unwrap();
            failures.add(format!("{first}-{last} attempt {attempt}: {error}"));
            async {}
        })
}

/// A worker in the background.
struct Replica {
    log: Log,
    stop: CancellationToken,
    work: JoinHandle<Result<WorkReport>>,
}

impl Replica {
    async fn start(store: &Store) -> Self {
        Self::start_with(store, ConsumerOptions::default()).await
    }

    async fn start_with(store: &Store, options: ConsumerOptions) -> Self {
        let (log, stop) = (Log::default(), CancellationToken::new());
        let grace = WorkOptions {
            grace: Duration::from_secs(3),
            ..WorkOptions::default()
        };
        let work = spawn(
            worker(store, &log, options)
                .options(grace)
                .run_until(stop.clone().cancelled_owned()),
        );
        sleep(MOMENT).await;
        Self { log, stop, work }
    }

    /// Lets so many seconds and a moment pass, and returns the new lines of the log.
    async fn after(&self, seconds: u64) -> Vec<String> {
        sleep(Duration::from_secs(seconds) + MOMENT).await;
        self.log.take()
    }

    /// Returns the whole seconds that the stop has taken.
    async fn stop(self) -> u64 {
        let began = Instant::now();
        self.stop.cancel();
        self.work.await.unwrap().unwrap();
        (began.elapsed() + Duration::from_millis(500)).as_secs()
    }
}

async fn with_events(payloads: &[&'static str]) -> (World, Stream) {
    let world = World::new();
    let stream = world.store.stream("s").unwrap();
    stream.publish_batch(payloads.iter().copied()).await.unwrap();
    (world, stream)
}
