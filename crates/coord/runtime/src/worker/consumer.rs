//! A consumer that a worker runs, in Rust or in another language (CS-13 to CS-15).
//!
//! Each replica waits for the consumer's lock. The holder reads batches, and passes them to the handler.
//!
//! The lock only keeps the replicas from duplicating work. Events take effect once because of two other rules:
//!
//! - Each batch begins at the stored offset. A replica keeps no position of its own.
//! - A batch's save fails unless the stored offset is still that one (CS-12), and the stored version is the
//!   replica's (CS-28). A replica with another version is *shut out*, and waits without the lock.

pub(crate) mod options;
mod progress;

use std::{pin::pin, time::Duration};

use esker_db_api::{Backoff, sleep};
use futures_util::{FutureExt as _, select_biased};
use tokio_util::sync::CancellationToken;

use self::{
    options::ConsumerOptions,
    progress::{AfterBatch, ConsumerProgress},
};
use crate::{
    ConsumerFailure, Error, EventBatch, JobError, LocalName, LockGuard, Name, Result, Store, Stream,
    locks::guard::GuardRequest,
    wakes::wait::{Woken, WorkWaiter},
    with_sources,
};

/// The shortest time between two reads of the offset during a back-off, because each publish is a wake.
const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The app's side of a consumer.
pub trait BatchHandler {
    /// Handles and saves a batch. Dropping the future must interrupt that work.
    fn handle(&self, batch: EventBatch) -> impl Future<Output = Result<(), JobError>>;

    /// Logs a failure, and passes it to the app's hooks.
    fn report(&self, failure: ConsumerFailure);
}

/// Tells a consumer when to stop.
#[derive(Clone)]
pub struct ConsumerStop {
    /// Once this is cancelled, no further batch begins.
    pub stop: CancellationToken,
    /// The time in which the running batch may then finish.
    pub grace: Duration,
    /// Cancelling this ends the grace period early.
    pub grace_expired: CancellationToken,
}

/// What [`Consumer::run_ready`] has done.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadyBatches {
    /// The number of the handler's calls.
    pub batches: u64,
    /// True if the handler has failed, and would get the same events again in its next call.
    pub is_stuck: bool,
}

/// One replica of a consumer.
pub struct Consumer {
    store: Store,
    stream: Stream,
    name: LocalName,
    options: ConsumerOptions,
}

impl Consumer {
    /// Checks the names and the options.
    pub fn new(store: &Store, stream: &str, name: &str, options: ConsumerOptions) -> Result<Self> {
        options.check()?;
        // The consumer's name becomes part of a lock's name, so the stricter rules of shared names apply.
        Name::new(name)?;

        Ok(Self {
            store: store.clone(),
            stream: store.stream(stream)?,
            name: LocalName::new(name)?,
            options,
        })
    }

    /// Handles batches whenever this replica has the lock, until the stop. It waits out failures of the database.
    pub async fn run(&self, handler: &impl BatchHandler, until: &ConsumerStop) -> Result<()> {
        let mut progress = ConsumerProgress::new(self);
        let mut backoff = Backoff::default();
        let mut is_registered = false;
        loop {
            let locking = async {
                // Registering raises the stored version. It happens only once, so that an operator can lower the version
                // under a running replica.
                if !is_registered {
                    self.register().await?;
                    is_registered = true;
                }
                self.wait_for_lock().await
            };
            let lock = match until.stop.run_until_cancelled(locking).await {
                Some(Ok(lock)) => lock,
                Some(Err(error)) => {
                    self.warn_if_transient(error)?;
                    until.stop.run_until_cancelled(backoff.wait()).await;
                    continue;
                }
                None => return Ok(()),
            };

            backoff.reset();
            progress.note_new_lock();
            self.lead(lock, &mut progress, handler, until).await?;
        }
    }

    /// Handles batches until none is left or a single event has failed. A larger batch that fails is *narrowed*: its
    /// events are retried one at a time. This is for tests, so it takes no lock, and does not back off (CJ-30).
    pub async fn run_ready(&self, handler: &impl BatchHandler) -> Result<ReadyBatches> {
        self.register().await?;
        let mut progress = ConsumerProgress::new(self);
        let mut ready = ReadyBatches::default();
        while !ready.is_stuck
            && let Some(batch) = progress.next_batch().await?
        {
            let after_batch = progress.run_batch(batch, handler).await?;
            ready.batches += 1;
            ready.is_stuck = after_batch.repeats_batch();
        }
        Ok(ready)
    }

    /// Stores the consumer if it is missing, so that trimming the stream keeps its events (CS-17), and takes it over from
    /// a lower version.
    async fn register(&self) -> Result<()> {
        let mut progress = ConsumerProgress::new(self);
        progress.load().await?;
        let stream = self.stream.name();
        let consumer = self.name.as_str();
        let version = self.options.version;
        if progress.stored_version() >= version {
            return Ok(());
        }

        match self.stream.raise_version(consumer, version).await {
            Ok(previous) => tracing::info!(
                stream,
                consumer,
                version,
                previous,
                "the consumer has a new version, and starts over"
            ),
            Err(Error::RewindRefused { .. }) => tracing::error!(
                stream,
                consumer,
                version,
                "this version cannot take over, because the stream's first events were deleted; to go on without a rebuild, \
                 run `esker stream set-version` with --keep-offset"
            ),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Waits until the consumer has this replica's version.
    async fn wait_for_version(&self) -> Result<()> {
        let mut progress = ConsumerProgress::new(self);
        progress.load().await?;
        if !progress.is_shut_out() {
            return Ok(());
        }

        tracing::warn!(
            stream = self.stream.name(),
            consumer = self.name.as_str(),
            version = self.options.version,
            stored_version = progress.stored_version(),
            "this worker is shut out, because the consumer has another version; after a rollback, run `esker stream set-version`"
        );
        let mut waiter = WorkWaiter::new(self.stream.engine.clone(), self.stream.listen().await?);
        loop {
            progress.load().await?;
            if !progress.is_shut_out() {
                return Ok(());
            }
            sleep(MOVE_CHECK_INTERVAL).await;
            wait_for_wake(&mut waiter).await?;
        }
    }

    /// Waits for this replica's version, and then for the consumer's lock.
    async fn wait_for_lock(&self) -> Result<LockGuard> {
        self.wait_for_version().await?;

        let lock = Name::consumer_lock(self.stream.name(), self.name.as_str());
        GuardRequest::new(&self.store, lock, None, self.options.ttl)?
            .wait()
            .await
    }

    /// Handles batches until the stop, or until this replica loses the lock or is shut out.
    async fn lead(
        &self,
        lock: LockGuard,
        progress: &mut ConsumerProgress<'_>,
        handler: &impl BatchHandler,
        until: &ConsumerStop,
    ) -> Result<()> {
        let stream = self.stream.name();
        let consumer = self.name.as_str();
        tracing::debug!(stream, consumer, "this replica runs the consumer");

        let grace_is_over = async {
            until.stop.cancelled().await;
            until.grace_expired.run_until_cancelled(sleep(until.grace)).await;
        };
        let result = select_biased! {
            loss = pin!(lock.lost().fuse()) => {
                tracing::warn!(
                    stream,
                    consumer,
                    reason = with_sources(&loss),
                    "this replica no longer runs the consumer; standing by"
                );
                Ok(())
            }
            ended = pin!(self.handle_batches_with_retries(progress, handler, &until.stop).fuse()) => ended,
            () = pin!(grace_is_over.fuse()) => Ok(()),
        };

        let _was_lost = lock.release().await;
        result
    }

    /// Repeats `handle_batches` after each transient failure of the database.
    async fn handle_batches_with_retries(
        &self,
        progress: &mut ConsumerProgress<'_>,
        handler: &impl BatchHandler,
        stop: &CancellationToken,
    ) -> Result<()> {
        let mut backoff = Backoff::default();
        loop {
            let Err(error) = self.handle_batches(progress, &mut backoff, handler, stop).await else {
                return Ok(());
            };
            self.warn_if_transient(error)?;
            stop.run_until_cancelled(backoff.wait()).await;
        }
    }

    /// Handles batches until the first error, or until this replica should give up the lock. It resets the caller's
    /// `backoff` after each batch. The stop interrupts the waits between batches, but not a running handler.
    async fn handle_batches(
        &self,
        progress: &mut ConsumerProgress<'_>,
        backoff: &mut Backoff,
        handler: &impl BatchHandler,
        stop: &CancellationToken,
    ) -> Result<()> {
        // Listen before the first read, so that no event or seek is missed between them.
        let resuming = async {
            let wakes = self.stream.listen().await?;
            progress.resume(handler).await.map(|()| wakes)
        };
        let Some(wakes) = stop.run_until_cancelled(resuming).await else {
            return Ok(());
        };
        let mut waiter = WorkWaiter::new(self.stream.engine.clone(), wakes?);

        let mut after_batch = AfterBatch::Continue;
        loop {
            let next = wait_for_batch(progress, after_batch, &mut waiter);
            let Some(batch) = stop.run_until_cancelled(next).await.transpose()?.flatten() else {
                // The worker stops, or this replica is shut out.
                return Ok(());
            };
            if matches!(after_batch, AfterBatch::BackOff { .. }) && progress.should_hand_over() {
                return Ok(());
            }
            after_batch = progress.run_batch(batch, handler).await?;
            backoff.reset();
        }
    }

    /// Logs a transient error, which the caller retries. Returns any other error.
    fn warn_if_transient(&self, error: Error) -> Result<()> {
        if !error.is_transient() {
            return Err(error);
        }

        tracing::warn!(
            stream = self.stream.name(),
            consumer = %self.name,
            error = error.report(),
            "the database failed; retrying"
        );
        Ok(())
    }
}

/// Waits for the back-off that the last batch has asked for, and then for events. Returns `None` once the replica is
/// shut out.
async fn wait_for_batch(
    progress: &mut ConsumerProgress<'_>,
    after_batch: AfterBatch,
    waiter: &mut WorkWaiter,
) -> Result<Option<EventBatch>> {
    if let AfterBatch::BackOff { delay, .. } = after_batch {
        select_biased! {
            () = pin!(sleep(delay).fuse()) => {}
            moved = pin!(wait_for_move(progress, waiter).fuse()) => moved?,
        }
    }

    loop {
        if let Some(batch) = progress.next_batch().await? {
            waiter.note_work_found();
            return Ok(Some(batch));
        }
        if progress.is_shut_out() {
            return Ok(None);
        }
        wait_for_wake(waiter).await?;
    }
}

/// Resolves once the consumer has moved, or has another version.
async fn wait_for_move(progress: &mut ConsumerProgress<'_>, waiter: &mut WorkWaiter) -> Result<()> {
    loop {
        wait_for_wake(waiter).await?;
        let has_moved = progress.load().await?;
        if has_moved {
            return Ok(());
        }
        sleep(MOVE_CHECK_INTERVAL).await;
    }
}

async fn wait_for_wake(waiter: &mut WorkWaiter) -> Result<()> {
    match waiter.wait(None).await {
        Woken::ReadAgain => Ok(()),
        Woken::Closed => Err(Error::Closed),
    }
}
