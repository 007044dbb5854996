//! Warns if all handlers of a worker wait for the results of jobs that need their slots (CJ-44).
//!
//! A *slot* is the capacity for one running handler, and a worker's *dispatcher* shares its slots among its queues. A
//! handler that waits for another job's result keeps its slot. If all handlers do so, and no other worker takes the
//! awaited jobs, none of them can finish. This is a *stall*.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::sleep;
use futures_util::future::select;
use tokio::sync::Notify;

use super::{Attempt, dispatcher::Dispatcher};
use crate::{JobState, Name};

/// The time that other workers get to take the awaited jobs.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

tokio::task_local! {
    /// The job whose handler is being polled.
    static CURRENT_JOB: Arc<Attempt>;
}

/// The open waits of a dispatcher's handlers for jobs in its own queues.
pub(super) struct ResultWaits {
    /// The queues that the dispatcher serves.
    queues: Vec<Name>,
    open: Mutex<OpenWaits>,
    /// Signals a new wait.
    has_begun: Notify,
}

#[derive(Default)]
struct OpenWaits {
    /// Numbers the waits, because one handler may have several at a time.
    last_number: u64,
    /// The queue and the id of each awaited job, by the waiting job and the number of the wait.
    awaited: BTreeMap<(i64, u64), (Name, i64)>,
}

/// A handler's wait for the result of another job. Dropping it ends the wait.
pub struct ResultWait {
    waits: Arc<ResultWaits>,
    /// The wait's key in `OpenWaits::awaited`.
    key: (i64, u64),
}

impl ResultWait {
    /// Notes that a handler waits. Returns `None` if the awaited job does not compete for its slot.
    pub fn begin(waiting: &Attempt, queue: &str, id: i64) -> Option<Self> {
        let waits = waiting.result_waits.get()?;
        let queue = waits.queues.iter().find(|served| served.as_str() == queue)?;

        let mut open = waits.lock();
        open.last_number += 1;
        let key = (waiting.id, open.last_number);
        open.awaited.insert(key, (queue.clone(), id));
        waits.has_begun.notify_one();

        Some(Self {
            waits: Arc::clone(waits),
            key,
        })
    }

    /// Like [`begin`](Self::begin), for the handler that calls this, if any.
    pub(crate) fn begin_here(queue: &Name, id: i64) -> Option<Self> {
        CURRENT_JOB
            .try_with(|job| Self::begin(job, queue.as_str(), id))
            .ok()?
    }
}

impl Drop for ResultWait {
    fn drop(&mut self) {
        self.waits.lock().awaited.remove(&self.key);
    }
}

impl Attempt {
    /// Sets `CURRENT_JOB` while `handler` is polled, so that `ResultWait::begin_here` finds the waiting job.
    pub(super) fn as_current<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_JOB.scope(self.shared(), handler)
    }
}

impl ResultWaits {
    pub(super) fn new(queues: Vec<Name>) -> Arc<Self> {
        Arc::new(Self {
            queues,
            open: Mutex::default(),
            has_begun: Notify::new(),
        })
    }

    /// The newest wait of each waiting job.
    fn by_job(&self) -> BTreeMap<i64, (Name, i64)> {
        let open = self.lock();
        open.awaited
            .iter()
            .map(|((job, _), awaited)| (*job, awaited.clone()))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, OpenWaits> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Dispatcher {
    /// Logs each stall. It never returns, and sets no timer while no handler waits.
    pub(super) async fn watch_result_waits(&self) {
        let waits = &self.result_waits;
        loop {
            let before = waits.by_job();
            let slots = self.executors.capacity();
            if before.is_empty() {
                waits.has_begun.notified().await;
                continue;
            }
            if before.len() < slots {
                // Some slot is not waiting. Check again after a new wait, or after a timeout, because the number of
                // slots may shrink.
                select(pin!(waits.has_begun.notified()), pin!(sleep(STALL_TIMEOUT))).await;
                continue;
            }

            // All slots wait. Warn if nothing changes for a while, and the first awaited job has yet to start.
            sleep(STALL_TIMEOUT).await;
            if self.executors.capacity() == slots
                && waits.by_job() == before
                && let Some((job, (queue, awaited))) = before.first_key_value()
                && self.needs_slot(queue, *awaited).await
            {
                tracing::warn!(
                    slots,
                    job,
                    awaited_queue = queue.as_str(),
                    awaited_job = awaited,
                    "all slots of this worker are taken by jobs that wait for the results of other jobs, which need a free slot \
                     to start; use `spawn` and `join`, which free the slot while they wait, or give the awaited queue a worker of its own"
                );
                sleep(WARNING_INTERVAL).await;
            }
        }
    }

    /// True if a job is pending, or if this worker has prefetched it.
    async fn needs_slot(&self, queue: &Name, id: i64) -> bool {
        // After an error, the next round asks again.
        let job = self.engine.get_job(queue.clone(), id).await.ok().flatten();
        job.is_some_and(|job| job.state == JobState::Pending || job.worker.as_ref() == Some(&self.worker))
    }
}
