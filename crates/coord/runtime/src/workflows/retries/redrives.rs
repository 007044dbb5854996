//! Records which steps a redrive retries (CP-15).
//!
//! A redrive must retry the step that has ended the job, but never one whose error the handler has dealt with, for
//! example by paying in another way. So a run that is about to die saves the note `Fatal` for each step that should be
//! retried. The redrive adds the note `Redriven` to those steps, and a replay gives new attempts to each step that has
//! both notes.
//!
//! If the handler has done further work after the error that it returns, that may be a refund, so the job gets a note
//! that only force overrides (CP-23).

use std::mem::take;

use crate::{
    Attempt, AttemptNote, COMPENSATION_NOTE, JobError, RetryWarning, StepHistory,
    worker::error::FailureAction,
    workflows::run_state::{Failures, FinalFailure},
};

impl Attempt {
    /// Takes the error that has ended the handler, and returns the one to store. If the job dies, this saves `Fatal`
    /// for the steps that a redrive should retry: the one that the error is about, and the unhandled ones.
    pub(crate) async fn prepare_redrive(&self, error: JobError) -> JobError {
        let failures = take(&mut self.replay().run.failures);
        let (Ok(error) | Err(error)) = failures.prepare_redrive(self, error).await;
        error
    }
}

impl FinalFailure {
    /// Returns `true` if the handler has made a call since it got the error, because that call may be its reaction.
    fn is_handled(&self, job: &Attempt) -> bool {
        job.latest_call() > self.latest_call
    }

    /// Returns `true` if the handler had called each of the two steps before the other one failed.
    fn ran_in_parallel_with(&self, other: &Self) -> bool {
        self.call <= other.latest_call && other.call <= self.latest_call
    }
}

impl Failures {
    /// Saves the notes that a redrive needs, if `error` makes the job dead. Returns the error to store, or as `Err`
    /// that of a failed save.
    async fn prepare_redrive(mut self, job: &Attempt, mut error: JobError) -> Result<JobError, JobError> {
        // The job dies if the error is permanent, or if the job has no attempt left. The second case matters only with
        // an unhandled failure, and may cost a read of the job's attempts.
        let has_unhandled = self.received.values().any(|failure| !failure.is_handled(job));
        let is_fatal = match error.action {
            FailureAction::Fail => true,
            FailureAction::Retry(_) if has_unhandled => {
                job.counted_attempts().await >= job.options.max_attempts
            }
            _ => false,
        };
        // With `step` set, the worker would mark that step's value as undecodable.
        error.step.take_if(|step| self.joins.contains(step.as_str()));
        if !is_fatal {
            return Ok(error);
        }

        // Saving a note, like any step, may reset the job's count of attempts. An error that asks for a retry would
        // then get one, so make it permanent.
        error.action = FailureAction::Fail;

        // The culprit is the failed step whose error the handler has returned.
        let culprit = error
            .step
            .as_ref()
            .and_then(|step| self.received.remove_entry(step.as_str()));
        if let Some((name, culprit)) = culprit {
            error.step = None;
            let covering_redrive = self.redrive_that_covers(job, &culprit);
            // This note comes first, so that no crash leaves `Fatal` without it.
            if covering_redrive.is_none() && culprit.is_handled(job) {
                let steps = StepHistory::group(job.stored_steps().await?);
                if RetryWarning::about(&steps, |step| step.name == name).is_some() {
                    job.save_note(COMPENSATION_NOTE, Some(0)).await?;
                }
            }
            job.save_note(&AttemptNote::Fatal.name(&culprit.last_attempt), None)
                .await?;

            // If an earlier redrive covers the culprit, the job does not die. It runs again at once, and the culprit
            // gets new attempts.
            if let Some(redrive) = covering_redrive {
                job.save_note(&AttemptNote::Redriven.name(&culprit.last_attempt), Some(redrive))
                    .await?;
                return Ok(JobError::replay());
            }
        }

        // A replay that has not reached all saved steps cannot tell which errors an earlier run has handled.
        if job.missed_step().is_some() {
            return Ok(error);
        }
        for failure in self.received.into_values() {
            if !failure.is_handled(job) {
                job.save_note(&AttemptNote::Fatal.name(&failure.last_attempt), None)
                    .await?;
            }
        }
        Ok(error)
    }

    /// Returns the order of an earlier redrive that also applies to this failure.
    ///
    /// For example, the steps A and B fail in parallel. The handler runs a clean-up step, and returns the error of A.
    /// The clean-up makes B look handled, so only A is redriven. In the replay, A succeeds and the handler returns the
    /// error of B, which shows that B was not handled. The redrive therefore counts for B too, because B had failed
    /// before it, and in parallel with A.
    fn redrive_that_covers(&self, job: &Attempt, failure: &FinalFailure) -> Option<i64> {
        let failed_at = job.saved_order(&failure.last_attempt)?;
        self.redriven
            .iter()
            .filter(|(other, redriven_at)| failed_at < *redriven_at && other.ran_in_parallel_with(failure))
            .map(|(_, redriven_at)| *redriven_at)
            .max()
    }
}

/// Returns the order of the redrive that has followed this attempt's fatal error, or `None` if there was none.
pub(super) fn redrive_order(job: &Attempt, attempt: &str) -> Option<i64> {
    job.saved_order(&AttemptNote::Fatal.name(attempt))?;
    job.saved_order(&AttemptNote::Redriven.name(attempt))
}
