//! The timings and the failure that an attempt collects, for the report of its outcome.

use std::{
    sync::{OnceLock, atomic::AtomicBool},
    time::Duration,
};

use esker_db_api::Instant;

use super::Attempt;
use crate::{HookBacklog, Job, worker::error::JobFailure};

/// Receives the failures that the store has recorded. It replaces the default logging, so it must log them itself, as
/// well as pass them to the app's error hooks.
pub trait FailureObserver: Send + Sync {
    /// Is called once for each failure.
    fn on_stored(&self, job: &Attempt, failure: JobFailure);

    /// The failures that the error hooks have not finished. A dispatcher starts no handler while that is full (CJ-29).
    fn backlog(&self) -> Option<&HookBacklog> {
        None
    }
}

/// What a job collects for its report.
#[derive(Default)]
pub(crate) struct OutcomeFacts {
    /// Set once the store has the failure.
    pub(crate) failure: OnceLock<JobFailure>,
    /// The time from the job's due time to the start of its handler.
    pub(crate) wait: OnceLock<Duration>,
    /// The time for which the handler has run.
    pub(crate) duration: OnceLock<Duration>,
    /// True once an attempt of a step has failed in this run.
    pub(crate) has_failed_step: AtomicBool,
}

/// Measures a handler. Dropping the timer records the handler's duration in the job's `facts`.
pub(crate) struct HandlerTimer<'a> {
    job: &'a Attempt,
    begun: Instant,
}

impl<'a> HandlerTimer<'a> {
    /// Starts the timer, and records how long the job has waited: in its queue until the claim, and in this worker
    /// since the claim was requested.
    pub(crate) fn start(job: &'a Attempt) -> Self {
        let until_claim = Duration::from_secs(ready_seconds(job).try_into().unwrap_or(0));
        let wait = until_claim.saturating_add(job.handle.requested_at.elapsed());
        job.facts.wait.get_or_init(|| wait);

        Self {
            job,
            begun: Instant::now(),
        }
    }
}

impl Drop for HandlerTimer<'_> {
    fn drop(&mut self) {
        self.job.facts.duration.get_or_init(|| self.begun.elapsed());
    }
}

/// The seconds for which a job was ready before it was claimed.
pub(crate) fn ready_seconds(job: &Job) -> i64 {
    job.claimed_at.map_or(0, |claimed| {
        claimed.saturating_sub(job.run_at.max(job.created_at))
    })
}
