//! The one route by which an outcome reaches the metrics, the log and the error hooks (CJ-45).
//!
//! An outcome is reported after the store has replied, so it describes what was stored, which may differ from what the
//! handler returned.

#[cfg(feature = "metrics")]
mod measured;

use std::{sync::Arc, time::Duration};

use super::{
    attempt::{Attempt, facts::FailureObserver},
    error::JobFailure,
    report::RunOutcome,
};

/// Keeps the metrics of a worker that has no recorder of the crate `metrics`.
pub trait JobMetrics: Send + Sync {
    /// Is called for each queue before its first outcome, with all labels that an outcome can have.
    fn start(&self, queue: &str, results: &[&'static str]);

    /// Is called once for each outcome.
    fn record(&self, measurement: &Measurement<'_>);
}

/// An outcome, as the metrics get it.
#[derive(Debug, Clone, Copy)]
pub struct Measurement<'a> {
    /// The job's queue.
    pub queue: &'a str,
    /// The outcome's label in the metric `esker_jobs_total`, such as `done`.
    pub result: &'static str,
    /// The time from the job's due time to the start of its handler, if that has started.
    pub wait: Option<Duration>,
    /// The time for which the handler has run.
    pub duration: Option<Duration>,
}

/// The receivers of a worker's outcomes. By default, failures are only logged.
#[derive(Clone, Default)]
pub struct Observers {
    /// Gets the failures of the jobs that have no [observer of their own](crate::Remote::observe).
    pub failures: Option<Arc<dyn FailureObserver>>,
    /// Gets all outcomes.
    pub metrics: Option<Arc<dyn JobMetrics>>,
}

/// The labels of `esker_jobs_total`.
const RESULTS: [&str; 5] = ["done", "retried", "dead", "released", "lost"];

impl Observers {
    /// Starts a queue's counters at 0. Prometheus sees no increase in a counter that first appears at 1.
    pub(super) fn start(&self, queue: &str) {
        #[cfg(feature = "metrics")]
        measured::start(queue, &RESULTS);
        if let Some(metrics) = &self.metrics {
            metrics.start(queue, &RESULTS);
        }
    }

    /// Waits until the error hooks have caught up with the failures.
    pub(super) async fn wait_for_room(&self) {
        if let Some(failures) = &self.failures
            && let Some(backlog) = failures.backlog()
        {
            backlog.room().await;
        }
    }

    /// Reports an outcome, together with the facts that the job has collected.
    pub(super) fn report(&self, job: &Attempt, outcome: RunOutcome) {
        let measurement = Measurement {
            queue: job.queue.as_str(),
            result: match outcome {
                RunOutcome::Acked => "done",
                RunOutcome::Retried { .. } => "retried",
                RunOutcome::Failed { .. } => "dead",
                RunOutcome::Released | RunOutcome::Postponed => "released",
                RunOutcome::Lost => "lost",
            },
            wait: job.facts.wait.get().copied(),
            duration: job.facts.duration.get().copied(),
        };
        #[cfg(feature = "metrics")]
        measured::record(&measurement);
        if let Some(metrics) = &self.metrics {
            metrics.record(&measurement);
        }

        // The job's own observer overrides the worker's. Without either, the failure is only logged.
        if let Some(failure) = job.facts.failure.get() {
            match job.observer.get().or(self.failures.as_ref()) {
                Some(observer) => observer.on_stored(job, failure.clone()),
                None => log_failure(job, failure),
            }
        }
    }
}

/// Logs a dead job as an error, and a failed attempt as a warning.
pub(super) fn log_failure(job: &Attempt, failure: &JobFailure) {
    let JobFailure { error, attempt, .. } = failure;
    if failure.is_dead {
        tracing::error!(queue = %job.queue, job = job.id, attempt, error, "a job is dead");
    } else {
        tracing::warn!(
            queue = %job.queue,
            job = job.id,
            attempt,
            error,
            "a job has failed, and will be retried"
        );
    }
}
