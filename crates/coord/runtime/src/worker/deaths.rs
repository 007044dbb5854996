//! Reports the jobs that a worker's claims have marked as dead (CJ-46).
//!
//! A claim also marks jobs as dead if they have expired, or if the deadline of their last attempt has passed, which
//! counts as a crash. No handler runs for those jobs, so this module passes them to the worker's [`Observers`].
//!
//! The request returns the dead jobs without their payloads. The payloads are read one at a time, concurrently with
//! the loop that claims jobs, so a backlog of expired jobs does not delay other jobs.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use esker_db_api::{Backoff, Instant};
use futures_util::future::{Either, select};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{
    attempt::Attempt,
    error::{FailureCause, JobFailure},
    outcomes::Observers,
    report::RunOutcome,
};
use crate::{Claimed, Engine, Job, JobHandle, LocalName, Payload, locks::lease::Lease};

/// The claim token in a dead job's handle. A real token is never 0.
const NO_CLAIM: i64 = 0;

/// The dead jobs that a worker has yet to report. Dropping this reports them without their payloads.
pub(super) struct Deaths {
    engine: Arc<dyn Engine>,
    worker: LocalName,
    observers: Observers,
    unreported: Mutex<VecDeque<Job>>,
    has_unreported: Notify,
}

impl Deaths {
    pub(super) fn new(engine: Arc<dyn Engine>, worker: LocalName, observers: Observers) -> Self {
        Self {
            engine,
            worker,
            observers,
            unreported: Mutex::default(),
            has_unreported: Notify::new(),
        }
    }

    pub(super) fn add(&self, jobs: Vec<Job>) {
        if !jobs.is_empty() {
            self.unreported().extend(jobs);
            self.has_unreported.notify_one();
        }
    }

    /// Runs `work`, and meanwhile reports the jobs that are added. It reports the remaining ones before it returns.
    pub(super) async fn report_during<T>(
        &self,
        work: impl Future<Output = T>,
        give_up: &CancellationToken,
    ) -> T {
        let reporting = async {
            loop {
                self.has_unreported.notified().await;
                self.report_all(give_up).await;
            }
        };

        let result = match select(pin!(work), pin!(reporting)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => unreachable!("the loop is endless"),
        };
        self.report_all(give_up).await;
        result
    }

    /// Reports the jobs that were added. A failed read is repeated until `give_up` is cancelled.
    pub(super) async fn report_all(&self, give_up: &CancellationToken) {
        loop {
            // The job stays in the list during the read, in case this future is dropped.
            let Some(mut job) = self.unreported().front().cloned() else {
                return;
            };
            // Only error hooks need the payload.
            if self.observers.failures.is_some()
                && let Some(payload) = self.read_payload(&job, give_up).await
            {
                job.payload = payload;
            }

            self.unreported().pop_front();
            self.report(job);
        }
    }

    /// Returns `None` if the job has been deleted since, or cannot be read.
    async fn read_payload(&self, job: &Job, give_up: &CancellationToken) -> Option<Payload> {
        let mut backoff = Backoff::default();
        loop {
            match self.engine.get_job(job.queue.clone(), job.id).await {
                Err(error) if error.is_transient() => give_up.run_until_cancelled(backoff.wait()).await?,
                read => return Some(read.ok()??.payload),
            }
        }
    }

    /// Passes a dead job to the observers, as if a run of it had failed.
    fn report(&self, job: Job) {
        let has_expired = job.expires_at.is_some_and(|time| Some(time) <= job.died_at);
        let failure = JobFailure {
            error: job.last_error.clone().unwrap_or_default(),
            cause: if has_expired {
                FailureCause::Expired
            } else {
                FailureCause::Crash
            },
            attempt: job.attempts,
            is_dead: true,
        };

        // Observers take an `Attempt`, so build one whose claim has ended already.
        let claimed = Claimed { job, token: NO_CLAIM };
        let handle = JobHandle::new(self.engine.clone(), claimed, self.worker.clone(), Instant::now());
        let ended = Lease::of_claim(handle.requested_at, 0, 1);
        let attempt = Attempt::new(handle, ended, CancellationToken::new(), None);
        attempt.facts.failure.get_or_init(|| failure);
        self.observers
            .report(&attempt, RunOutcome::Failed { panicked: false });
    }

    fn unreported(&self) -> MutexGuard<'_, VecDeque<Job>> {
        self.unreported.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Deaths {
    fn drop(&mut self) {
        let jobs = std::mem::take(&mut *self.unreported());
        for job in jobs {
            self.report(job);
        }
    }
}
