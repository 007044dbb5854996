//! Records which handlers wait for the results of other jobs, so that their dispatcher can end a stall (CJ-44).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use tokio::sync::Notify;

use super::Attempt;
use crate::Name;

tokio::task_local! {
    /// The job whose handler is being polled.
    static CURRENT_JOB: Arc<Attempt>;
}

/// Calls a function with the job whose handler is being polled, if there is one.
pub(crate) fn with_current_job<T>(call: impl FnOnce(&Attempt) -> T) -> Option<T> {
    CURRENT_JOB.try_with(|job| call(job)).ok()
}

/// The open waits of a dispatcher's handlers.
pub(crate) struct ResultWaits {
    /// The queues that the dispatcher serves.
    queues: Vec<Name>,
    open: Mutex<OpenWaits>,
    /// Signals a new wait.
    pub(crate) has_begun: Notify,
}

#[derive(Default)]
struct OpenWaits {
    /// Numbers the waits, because one handler may have several at a time.
    last_number: u64,
    /// By the waiting job's id and the number of the wait.
    awaited: BTreeMap<(i64, u64), OpenWait>,
}

struct OpenWait {
    awaited_queue: Name,
    awaited_id: i64,
    waiting_run: Weak<Attempt>,
}

/// A handler's wait for the result of another job. Dropping it ends the wait.
pub struct ResultWait {
    waits: Arc<ResultWaits>,
    /// The wait's key in `OpenWaits::awaited`.
    key: (i64, u64),
}

impl ResultWait {
    /// Notes that a handler waits. Returns `None` unless a dispatcher runs it.
    pub fn begin(waiting: &Attempt, queue: &str, id: i64) -> Option<Self> {
        let waits = waiting.result_waits.get()?;

        let mut open = waits.lock();
        open.last_number += 1;
        let key = (waiting.id, open.last_number);
        open.awaited.insert(
            key,
            OpenWait {
                awaited_queue: Name::trusted(queue),
                awaited_id: id,
                waiting_run: Arc::downgrade(&waiting.shared()),
            },
        );
        waits.has_begun.notify_one();

        Some(Self {
            waits: Arc::clone(waits),
            key,
        })
    }

    /// Like [`begin`](Self::begin), for the handler that calls this, if any.
    pub(crate) fn begin_here(queue: &Name, id: i64) -> Option<Self> {
        with_current_job(|job| Self::begin(job, queue.as_str(), id))?
    }
}

impl Drop for ResultWait {
    fn drop(&mut self) {
        self.waits.lock().awaited.remove(&self.key);
    }
}

impl Attempt {
    /// Sets `CURRENT_JOB` while `handler` is polled, so that its waits and locks find their job.
    pub(crate) fn as_current<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_JOB.scope(self.shared(), handler)
    }
}

impl ResultWaits {
    pub(crate) fn new(queues: Vec<Name>) -> Arc<Self> {
        Arc::new(Self {
            queues,
            open: Mutex::default(),
            has_begun: Notify::new(),
        })
    }

    /// The newest wait of each waiting job.
    pub(crate) fn by_job(&self) -> BTreeMap<i64, (Name, i64)> {
        let open = self.lock();
        open.awaited
            .iter()
            .map(|((job, _), wait)| (*job, (wait.awaited_queue.clone(), wait.awaited_id)))
            .collect()
    }

    /// True if the jobs of a queue need the dispatcher's slots.
    pub(crate) fn serves(&self, queue: &Name) -> bool {
        self.queues.contains(queue)
    }

    /// Returns the run of a job, if that still waits.
    pub(crate) fn run_of(&self, job: i64) -> Option<Arc<Attempt>> {
        let open = self.lock();
        let (_, wait) = open.awaited.range((job, 0)..=(job, u64::MAX)).next()?;
        wait.waiting_run.upgrade()
    }

    fn lock(&self) -> MutexGuard<'_, OpenWaits> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
