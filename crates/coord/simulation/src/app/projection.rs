//! A consumer that keeps a projection, and an operator who seeks, trims and rolls back while it runs.

use std::{sync::Arc, time::Duration};

use esker_coord_runtime::{
    BatchContext, ConsumerChange, ConsumerOptions, JobError, Result, Trim, VersionStart, Worker, prepare_trim,
};
use esker_db_api::random;

use super::{App, RecordOnDrop};
use crate::history::Event;

pub(crate) const STREAM: &str = "orders";
pub(crate) const CONSUMER: &str = "projection";

/// The payload of an event on which the handler always fails.
pub(crate) const POISON: &str = "poison";

/// The handler's effect is an event in this stream, whose payload is the handled offset.
const EFFECTS: &str = "projected";

/// What happens to the stream and its consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProjectionEvent {
    BatchBegan {
        saved_offset: i64,
        first_offset: i64,
        version: i64,
    },
    BatchEnded,
    /// A transaction has saved this offset, with the effects of these events. Without effects, it is a seek or
    /// a skip.
    Committed(i64, Vec<i64>),
    Changed(ConsumerChange),
    /// So many of the oldest events were deleted.
    Trimmed(Trim, u64),
    /// The consumer is still behind, long after the last fault.
    Stalled,
}

impl App {
    pub(super) fn add_consumer(&self, worker: Worker<Arc<Self>>) -> Worker<Arc<Self>> {
        let options = ConsumerOptions::default()
            .version(self.release.consumer_version())
            .batch_size(4)
            .timeout(Duration::from_secs(25));
        worker.consumer_with(STREAM, CONSUMER, options, async |batch| {
            batch.state().project(&batch).await
        })
    }

    async fn project(&self, batch: &BatchContext<Arc<Self>>) -> Result<(), JobError> {
        self.record(Event::Projection(ProjectionEvent::BatchBegan {
            saved_offset: batch.saved_offset(),
            first_offset: batch.events()[0].offset,
            version: self.release.consumer_version(),
        }));
        let _end = RecordOnDrop(self, Event::Projection(ProjectionEvent::BatchEnded));

        // Four of twenty batches go wrong: they are slow, forget their save, fail before the commit, or fail after it.
        let mishap = random(|rng| rng.u8(..20));
        self.pause(if mishap == 0 { 40_000 } else { 4000 }).await;
        if mishap == 1 {
            return Ok(());
        }

        let mut transaction = self.store.begin().await?;
        for event in batch.events() {
            if mishap == 2 || event.payload.as_bytes() == POISON.as_bytes() {
                return Err(JobError::retry("the event has failed"));
            }
            transaction
                .publish_at_commit(EFFECTS, event.offset.to_string())
                .await?;
        }
        batch.save_in(&mut transaction).await?;
        transaction.commit().await?;

        match mishap {
            3 => Err(JobError::retry("the handler has failed after its commit")),
            _ => Ok(()),
        }
    }

    /// Intervenes twice. A call that fails is not repeated.
    pub(super) async fn operate(self: Arc<Self>) {
        for _ in 0..2 {
            self.pause(40_000).await;
            let _may_fail = self.intervene().await;
        }
    }

    async fn intervene(&self) -> Result<()> {
        let stream = self.store.stream(STREAM)?;
        let newest = stream.newest_offset().await?;
        let offset = random(|rng| rng.i64(0..=newest));

        let trim = match random(|rng| rng.u8(..7)) {
            0 => Trim::UpTo(offset),
            1 => Trim::Consumed,
            2 => return stream.seek(CONSUMER, offset).await.map(drop),
            3 | 4 => return stream.seek(CONSUMER, 0).await.map(drop),
            _ => {
                let version = self.release.consumer_version();
                return stream
                    .set_consumer_version(CONSUMER, version, VersionStart::Rewound)
                    .await
                    .map(drop);
            }
        };

        // Slices meet no faults, so nothing comes between the deletion and its record.
        let deleted = prepare_trim(&stream, trim).await?.finish().await?;
        self.record(Event::Projection(ProjectionEvent::Trimmed(trim, deleted)));
        Ok(())
    }
}
