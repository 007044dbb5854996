//! Outboxes: deliveries that commit together with the writes that cause them (CO-*).
//!
//! A delivery that is enqueued in the application's transaction exists only if that transaction commits.

use std::{sync::Arc, time::Duration};

use esker_db_api::RESERVED;
use tokio_util::sync::CancellationToken;

use crate::{
    Attempt, Effects, Engine, Job, JobError, Name, NewJob, OUTBOX_PREFIX, Queue, QueueOptions, Result,
    WorkOptions, WorkReport, worker::outcomes::Observers,
};

/// A handle to an outbox: a queue of deliveries with its own options. Applications cannot open the underlying queue
/// by name. Cloning is cheap.
#[derive(Clone)]
pub struct Outbox {
    name: Name,
    queue: Queue,
}

impl Outbox {
    pub(crate) fn new(engine: Arc<dyn Engine>, name: Name) -> Result<Self> {
        let queue = Queue::new(engine, Name::outbox_queue(&name), QueueOptions::OUTBOX)?;
        Ok(Self { name, queue })
    }

    /// The name of the outbox's queue, for engines. Applications cannot use it (CO-01).
    pub fn queue_name(outbox: &str) -> Result<Name> {
        Ok(Name::outbox_queue(&Name::new(outbox)?))
    }

    /// The outbox whose queue has this name. The inverse of [`queue_name`](Self::queue_name).
    pub fn of_queue_name(queue: &str) -> Option<&str> {
        queue.strip_prefix(RESERVED)?.strip_prefix(OUTBOX_PREFIX)
    }

    /// Returns the timeout of a job if it is a delivery. One that hangs would block those behind its serial key (CO-04).
    pub(crate) fn default_timeout(job: &Job) -> Option<Duration> {
        Self::of_queue_name(job.queue.as_str())?;
        let seconds = (job.options.visibility_timeout_s).max(QueueOptions::OUTBOX.visibility_timeout_s);
        Some(Duration::from_secs(seconds.unsigned_abs()))
    }

    /// The outbox's name.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Enqueues a delivery and returns its id.
    pub async fn enqueue(&self, delivery: impl Into<NewJob>) -> Result<i64> {
        self.queue.enqueue(delivery).await
    }

    /// Enqueues a delivery inside a transaction, and returns its id. The transaction must belong to the same store,
    /// or be one that the store has [joined](crate::Store::join_foreign). [`Effects::outbox_enqueue`] does the same
    /// given only the outbox's name.
    pub async fn enqueue_in(&self, effects: &mut Effects<'_>, delivery: impl Into<NewJob>) -> Result<i64> {
        self.queue.enqueue_in(effects, delivery).await
    }

    /// Returns the underlying queue, for managing dead jobs and for inspection.
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Runs the next delivery, and returns whether there was one (CO-01).
    ///
    /// Prefer [`Worker::outbox`](crate::Worker::outbox). Use this in a test, or if your own loop decides when to deliver.
    ///
    /// Returning `Ok` acknowledges the delivery. After an error or a panic, it is retried with the default
    /// back-off, unless a [`JobError`] says otherwise. The claim is renewed while `delivery` runs. If the claim is
    /// lost anyway, the future is dropped.
    pub async fn run_once(
        &self,
        worker: &str,
        delivery: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
    ) -> Result<bool> {
        let observers = Observers::default();
        Ok(self.queue.work_one(worker, &observers, delivery).await?.is_some())
    }

    /// Runs deliveries until `stop` is cancelled, like [`Queue::work`] (CO-02).
    ///
    /// Prefer [`Worker::outbox`](crate::Worker::outbox). Use this if the handler borrows or is not `Send`.
    pub async fn run(
        &self,
        options: WorkOptions,
        delivery: impl AsyncFn(&Attempt) -> Result<(), JobError>,
        stop: CancellationToken,
    ) -> Result<WorkReport> {
        self.queue.work(options, delivery, stop).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn co_01_an_outbox_is_found_by_the_name_of_its_queue() {
        let queue = Outbox::queue_name("hooks").unwrap();
        assert_eq!(queue.as_str(), "__alkstore_outbox:hooks");
        assert_eq!(Outbox::of_queue_name(queue.as_str()), Some("hooks"));
        for none in ["hooks", "outbox:hooks", Name::scheduler().as_str()] {
            assert_eq!(Outbox::of_queue_name(none), None, "{none}");
        }
    }
}
