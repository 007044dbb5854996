//! Metrics of jobs, through the facade of the crate `metrics` (CJ-16).

use esker_db_api::internal::Instant;
use metrics::{counter, histogram};

use super::run::RunOutcome;
use crate::Result;

/// Runs a job and records its result.
pub(super) async fn measured(
    queue: String,
    job: impl Future<Output = Result<RunOutcome>>,
) -> Result<RunOutcome> {
    let outcome = job.await;
    let result = match outcome {
        Ok(RunOutcome::Acked) => "done",
        Ok(RunOutcome::Retried { .. }) => "retried",
        Ok(RunOutcome::Failed { .. }) => "dead",
        Ok(RunOutcome::Released | RunOutcome::Snoozed) => "released",
        Ok(RunOutcome::Lost) | Err(_) => "lost",
    };
    counter!("esker_jobs_total", "queue" => queue, "result" => result).increment(1);
    outcome
}

/// Records the duration of a handler when it is dropped.
pub(super) struct Timer<'q> {
    pub(super) queue: &'q str,
    pub(super) begun: Instant,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        histogram!("esker_job_seconds", "queue" => self.queue.to_owned()).record(self.begun.elapsed());
    }
}
