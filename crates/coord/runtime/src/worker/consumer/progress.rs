//! The next batch of a consumer, and what follows from its handler's result (CS-13, CS-15).
//!
//! The stored offset decides whether a batch is done, whatever the handler has returned. After a failure, the
//! consumer is *narrowed*: it handles the events of that batch one at a time, to isolate the event that fails. The
//! failure is stored with the consumer, so that another replica can continue from it.
//!
//! A replica that has got the lock calls `note_new_lock` and `resume`, and then `next_batch` and `run_batch` in turn. It
//! loads the stored state before each batch and after it. If a batch has moved the offset, one load serves for both.

use std::time::Duration;

use super::{BatchHandler, Consumer};
use crate::{
    ConsumerChange, ConsumerFailure, EventBatch, JobError, ReadFrom, Result, StoredConsumer, StoredFailure,
    StreamEvent, backoff, worker::error::FailureAction,
};

/// The back-off begins with a second, and stops doubling after this many attempts, at about a minute.
const LAST_DOUBLED_ATTEMPT: i64 = 7;

/// The failures in a row after which a replica lets the next one have the lock.
const FAILURES_PER_TURN: i64 = 3;

/// The most characters of a stored error.
const MAX_ERROR_CHARS: usize = 8000;

/// The error for a handler that returns `Ok` without moving the offset.
const NOT_SAVED: &str = "the handler has returned, but its batch is not saved, so all of its work is repeated; \
    save the batch, and commit";

/// The error for a batch whose handler was dropped, because its replica lost the consumer's lock.
const LOCK_LOST: &str = "the batch was interrupted, because its worker could not renew the consumer's lock; \
    on SQLite, keep each transaction shorter than half of the consumer's ttl";

/// What a consumer does after a batch.
#[derive(Debug, Clone, Copy)]
pub(super) enum AfterBatch {
    /// Read the next batch at once.
    Continue,
    /// Wait for `delay`, and then retry from the stored offset.
    BackOff {
        delay: Duration,
        /// True if the next batch is smaller than the one that has failed.
        is_narrowing: bool,
    },
}

impl AfterBatch {
    /// Returns `true` if the handler gets the same events again.
    pub(super) fn repeats_batch(self) -> bool {
        matches!(
            self,
            Self::BackOff {
                is_narrowing: false,
                ..
            }
        )
    }
}

/// The consumer's state in the store, as it was last read.
struct LastRead {
    offset: i64,
    version: i64,
    is_paused: bool,
    /// True if the store had a failure of this consumer, at any offset.
    has_failure: bool,
}

/// Where a replica creates a consumer that the store lacks.
#[derive(Clone, Copy)]
enum StartIfMissing {
    /// Where the options begin a new consumer. This applies until the first load, and again after each new lock.
    AsNew,
    /// At the offset that was last read. The stream was deleted under the running consumer, which must notice the
    /// events that it has missed.
    AtLastOffset,
}

/// One replica's view of its consumer's progress.
pub(super) struct ConsumerProgress<'a> {
    consumer: &'a Consumer,
    stored: LastRead,
    start_if_missing: StartIfMissing,
    /// True if the last batch has moved the offset, so that the load after it also serves the next batch.
    skips_next_load: bool,
    /// The failed attempts at the stored offset.
    failures: i64,
    /// Batches have a single event until the offset reaches this one.
    narrowed_up_to: i64,
    /// Describes the batch whose handler has not returned, so that `resume` can report it if the handler is dropped.
    running_batch: Option<ConsumerFailure>,
}

impl<'a> ConsumerProgress<'a> {
    pub(super) fn new(consumer: &'a Consumer) -> Self {
        Self {
            consumer,
            stored: LastRead {
                offset: 0,
                version: consumer.options.version,
                is_paused: false,
                has_failure: false,
            },
            start_if_missing: StartIfMissing::AsNew,
            skips_next_load: false,
            failures: 0,
            narrowed_up_to: 0,
            running_batch: None,
        }
    }

    pub(super) fn stored_version(&self) -> i64 {
        self.stored.version
    }

    pub(super) fn note_new_lock(&mut self) {
        self.start_if_missing = StartIfMissing::AsNew;
    }

    /// True if the consumer has another version than this replica (CS-28).
    pub(super) fn is_shut_out(&self) -> bool {
        self.stored.version != self.consumer.options.version
    }

    /// Reads the consumer, and stores it first if it is missing.
    async fn read_or_create(&self) -> Result<StoredConsumer> {
        let Consumer {
            stream,
            name,
            options,
            ..
        } = self.consumer;
        loop {
            if let Some(stored) = stream.stored_consumer(name.as_str()).await? {
                return Ok(stored);
            }

            let offset = match self.start_if_missing {
                StartIfMissing::AtLastOffset => self.stored.offset.min(stream.newest_offset().await?),
                StartIfMissing::AsNew if options.starts_at_newest => stream.newest_offset().await?,
                // Handlers take offset 0 to mean that they get the stream from its start, which is not true after a trim.
                StartIfMissing::AsNew => stream.start_offset().await?,
            };
            let version = self.stored.version;
            stream
                .change_consumer(name.as_str(), ConsumerChange::Create { offset, version })
                .await?;
        }
    }

    /// Reads the stored state, and returns whether the offset or the version has changed.
    pub(super) async fn load(&mut self) -> Result<bool> {
        let stored = self.read_or_create().await?;
        self.start_if_missing = StartIfMissing::AtLastOffset;
        let has_moved = (stored.offset, stored.version) != (self.stored.offset, self.stored.version);
        // A seek backwards ends the narrowing.
        if stored.offset < self.stored.offset {
            self.narrowed_up_to = 0;
        }
        if has_moved {
            self.failures = 0;
        }
        self.stored = LastRead {
            offset: stored.offset,
            version: stored.version,
            is_paused: stored.is_paused,
            has_failure: stored.failure.is_some(),
        };

        // A failure that is stored for the current offset continues the count of attempts and the narrowing, even if
        // another replica has stored it.
        let current = stored
            .failure
            .filter(|failure| failure.saved_offset == stored.offset);
        if let Some(failure) = current.and_then(|failure| ConsumerFailure::from_json(&failure.json)) {
            self.failures = self.failures.max(failure.attempt);
            self.narrowed_up_to = self.narrowed_up_to.max(failure.last_offset);
        }
        Ok(has_moved)
    }

    /// Reloads the progress after this replica has been without the consumer's lock, or without the database.
    ///
    /// A batch that was interrupted counts as failed. On SQLite, its own long transaction may have blocked the
    /// lock's renewal, which only a smaller batch can avoid.
    pub(super) async fn resume(&mut self, handler: &impl BatchHandler) -> Result<()> {
        self.skips_next_load = false;
        let has_moved = self.load().await?;

        if let Some(mut failure) = self.running_batch.take().filter(|_| !has_moved) {
            failure.attempt = self.failures + 1;
            LOCK_LOST.clone_into(&mut failure.error);
            self.record_failure(failure, handler).await;
        }
        Ok(())
    }

    /// Reads the events after the stored offset, or returns `None` if there are none for this replica.
    pub(super) async fn next_batch(&mut self) -> Result<Option<EventBatch>> {
        loop {
            let events = self.load_and_read_events().await?;
            if events.is_empty() {
                return Ok(None);
            }
            let Consumer { stream, name, .. } = self.consumer;
            // There is no count if the consumer has moved since the read, which is then repeated.
            if let Some(missed) = stream
                .count_missed(name, self.stored.offset, events[0].offset)
                .await?
            {
                return Ok(Some(EventBatch {
                    stream: stream.clone(),
                    consumer: name.clone(),
                    saved_offset: self.stored.offset,
                    version: self.stored.version,
                    missed,
                    attempt: self.failures + 1,
                    events,
                }));
            }
        }
    }

    /// Loads the stored state, and reads the events after its offset. Clears a stored failure that no longer applies.
    async fn load_and_read_events(&mut self) -> Result<Vec<StreamEvent>> {
        let Consumer { stream, options, .. } = self.consumer;
        if !std::mem::take(&mut self.skips_next_load) {
            self.load().await?;
        }
        if self.stored.is_paused || self.is_shut_out() {
            return Ok(Vec::new());
        }

        let limit = if self.stored.offset < self.narrowed_up_to {
            1
        } else {
            options.batch_size
        };
        let after = ReadFrom::After(self.stored.offset);
        let events = stream.engine.read(stream.name.clone(), after, limit).await?;

        let is_past_failure = self.failures == 0;
        // Without any events, the one that failed must have been trimmed.
        if self.stored.has_failure && (is_past_failure || events.is_empty()) {
            self.failures = 0;
            self.store_failure(None).await;
        }
        Ok(events)
    }

    /// Fails instead of passing over deleted events (CS-27).
    async fn stop_at_gap(&mut self, batch: &EventBatch, handler: &impl BatchHandler) -> AfterBatch {
        let last = batch.events[0].offset - 1;
        let mut failure =
            ConsumerFailure::new(&batch.stream.name, &batch.consumer, last..=last, batch.attempt);
        failure.error = format!(
            "events were deleted before the consumer had handled them: {} up to offset {last}; skip that offset to go on without them",
            batch.missed
        );
        self.record_failure(failure, handler).await;
        repeat_after(usual_delay_s(batch.attempt))
    }

    /// Returns `true` if another replica should try, because the fault may be this one's (CS-15).
    pub(super) fn should_hand_over(&self) -> bool {
        self.failures > 0 && self.failures % FAILURES_PER_TURN == 0
    }

    /// Lets the handler work on a batch, and reports its failure.
    pub(super) async fn run_batch(
        &mut self,
        batch: EventBatch,
        handler: &impl BatchHandler,
    ) -> Result<AfterBatch> {
        if batch.missed > 0 {
            return Ok(self.stop_at_gap(&batch, handler).await);
        }

        let offsets = batch.events[0].offset..=batch.last_offset();
        let mut failure = ConsumerFailure::new(&batch.stream.name, &batch.consumer, offsets, batch.attempt);

        self.running_batch = Some(failure.clone());
        let result = handler.handle(batch).await;
        self.running_batch = None;

        // If the offset cannot be read, the handler's error must still be reported.
        let has_moved = match (self.load().await, &result) {
            (Ok(has_moved), _) => has_moved,
            (Err(error), Ok(())) => return Err(error),
            (Err(_), Err(_)) => false,
        };
        self.skips_next_load = has_moved;

        let error = match result {
            Ok(()) if has_moved => return Ok(AfterBatch::Continue),
            Ok(()) => JobError::retry(NOT_SAVED),
            Err(error) => error,
        };
        failure.error = error.to_string().chars().take(MAX_ERROR_CHARS).collect();

        // Handlers return the same errors as for jobs. `Fail` gives up on a job, but a consumer never gives up on an
        // event, so `Fail` retries too. The last two arms only postpone the batch: they count no failure, and do not
        // narrow.
        let delay_s = match error.action {
            FailureAction::Retry(Some(delay_s)) => delay_s,
            FailureAction::Retry(None) | FailureAction::Crash | FailureAction::Fail => {
                usual_delay_s(failure.attempt)
            }
            FailureAction::Snooze(delay_s) | FailureAction::Decline(delay_s) => {
                return Ok(repeat_after(delay_s));
            }
            FailureAction::Release | FailureAction::Replay => return Ok(repeat_after(0)),
        };

        if has_moved {
            self.report_failure_after_move(failure, handler);
            return Ok(AfterBatch::Continue);
        }

        let is_narrowing = failure.first_offset < failure.last_offset;
        self.record_failure(failure, handler).await;
        Ok(AfterBatch::BackOff {
            delay: back_off_time(delay_s),
            is_narrowing,
        })
    }

    /// Counts, stores and reports a failure, and narrows the consumer up to the end of the failed batch.
    async fn record_failure(&mut self, failure: ConsumerFailure, handler: &impl BatchHandler) {
        self.failures = failure.attempt;
        self.narrowed_up_to = self.narrowed_up_to.max(failure.last_offset);

        self.store_failure(Some(&failure)).await;
        handler.report(failure);
    }

    /// Handles the error of a batch during which the offset has moved.
    ///
    /// If the offset is at the batch's end, the handler has saved the batch and failed afterwards, which is reported.
    /// Otherwise a seek or another replica has moved the offset and made the save fail, which is only logged.
    fn report_failure_after_move(&self, failure: ConsumerFailure, handler: &impl BatchHandler) {
        if self.stored.offset == failure.last_offset {
            return handler.report(failure);
        }

        tracing::info!(
            stream = failure.stream,
            consumer = failure.consumer,
            offset = self.stored.offset,
            "the consumer was moved during a batch, and continues from its new offset"
        );
    }

    /// Stores or clears the failure. An error is only logged, because the next attempt writes the failure again.
    async fn store_failure(&self, failure: Option<&ConsumerFailure>) {
        let Consumer { stream, name, .. } = self.consumer;
        let stored = failure.map(|failure| StoredFailure {
            saved_offset: self.stored.offset,
            json: serde_json::to_string(failure).expect("numbers and text can be encoded"),
        });

        let storing = stream
            .engine
            .set_consumer_failure(stream.name.clone(), name.clone(), stored);
        if let Err(error) = storing.await {
            tracing::warn!(
                stream = stream.name(),
                consumer = %name,
                error = error.report(),
                "could not store the state of a failing consumer"
            );
        }
    }
}

fn usual_delay_s(attempt: i64) -> i64 {
    backoff(attempt.min(LAST_DOUBLED_ATTEMPT), 1)
}

/// A back-off lasts at least a second, so that no handler can keep the database busy.
fn back_off_time(delay_s: i64) -> Duration {
    Duration::from_secs(delay_s.max(1).unsigned_abs())
}

/// Backs off, and then handles the same events again.
fn repeat_after(delay_s: i64) -> AfterBatch {
    AfterBatch::BackOff {
        delay: back_off_time(delay_s),
        is_narrowing: false,
    }
}
