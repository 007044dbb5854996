//! Retries the steps of a workflow, for handlers in all languages (WORK-13).
//!
//! Each step has its own attempts. Every attempt is saved under its own name, even if it fails, so that every replay
//! gets the same errors. `step_attempts.rs` of the api has the stored form. A parameter `job: &Attempt` is the present
//! run of the whole job, and not an attempt of a step.
//!
//! `retries/redrives.rs` chooses the steps that a redrive retries, and `retries/crashes.rs` finds the step that has
//! crashed.

pub(crate) mod crashes;
mod redrives;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use esker_db_api::sleep;
use serde_json::value::RawValue;

use self::{
    crashes::{begin_alone, has_crashed_alone},
    redrives::redrive_order,
};
use super::{replay::rank::Rank, run_state::FinalFailure};
use crate::{
    ErrorRecord, FailedAttempt, MAX_NAME_BYTES, attempt_name, backoff, backoff_name,
    worker::{attempt::Attempt, error::JobError},
};

type Json = Box<RawValue>;

/// The retries of one step. A field that is `None` takes its value from the job's options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StepPolicy {
    /// The number of attempts.
    pub max_attempts: Option<i64>,
    /// The delay after the first attempt, in seconds. With 0, the step is retried at once.
    pub backoff_base_s: Option<i64>,
    /// True if the step fails once it has crashed while its job ran alone (CP-16).
    pub fails_on_crash: bool,
    /// True if the step is known to be outside of the blocks of all locks, which another branch may hold (CP-24).
    pub is_outside_of_locks: bool,
}

/// One attempt of a step.
#[derive(Debug, Clone)]
pub struct StepAttempt {
    /// The attempt's number. It starts at 1, and again after a redrive.
    pub number: i64,
    /// The most attempts that the step gets.
    pub max_attempts: i64,
    /// The name under which the attempt's value is saved.
    pub stored_name: String,
}

/// The outcome of an attempt's work.
#[derive(Debug)]
pub enum StepOutcome {
    /// The work has returned this value.
    Value(Json),
    /// The work has failed.
    Failed {
        /// The error to save.
        error: Json,
        /// The seconds until the next attempt, instead of the back-off.
        delay: Option<i64>,
        /// True if the step must not be retried.
        is_permanent: bool,
    },
}

impl Attempt {
    /// Runs or replays the attempts of a step, and returns its value, or as the inner error that of its last attempt.
    /// The outer error is not saved, so it must end the run without reaching the handler.
    pub(crate) async fn retry_step<F>(
        &self,
        name: &str,
        policy: StepPolicy,
        mut work: impl FnMut(StepAttempt) -> F,
    ) -> Result<Result<Json, Json>, JobError>
    where
        F: Future<Output = Result<StepOutcome, JobError>>,
    {
        let call = self.count_call();
        let max_attempts = policy.max_attempts.unwrap_or(self.options.max_attempts);

        // Each attempt has its own stored name, but only those since the last redrive count towards `max_attempts`.
        let mut attempts = 0;
        let mut attempts_before_redrive = 0;
        loop {
            attempts += 1;
            let stored_name = attempt_name(name, attempts);
            let attempt = StepAttempt {
                number: attempts - attempts_before_redrive,
                max_attempts,
                stored_name: stored_name.clone(),
            };
            let mut is_replayed = true;
            let running = || {
                is_replayed = false;
                run_attempt(self, name, attempt, policy, &mut work)
            };
            let value: Json = self.run_step(&stored_name, running).await?;

            // A value that does not encode a failure is the step's result. A failure with `retry_in` is retried after
            // that many seconds.
            let Some(failed) = FailedAttempt::decode(value.get().as_bytes()) else {
                if is_replayed && !policy.is_outside_of_locks {
                    self.note_replayed_result(name);
                }
                return Ok(Ok(value));
            };
            if let Some(delay) = failed.retry_in {
                if delay > 0 {
                    self.run_sleep(&backoff_name(name, attempts), delay).await?;
                }
                continue;
            }

            // The last attempt has failed. The handler gets its error, unless a redrive has granted new attempts.
            let redrive = redrive_order(self, &stored_name);
            let failure = FinalFailure {
                last_attempt: stored_name,
                call,
                latest_call: self.latest_call(),
            };
            let Some(redrive) = redrive else {
                self.replay()
                    .run
                    .failures
                    .received
                    .insert(name.to_owned(), failure);
                self.wait_for_running_steps().await;
                return Ok(Err(failed.error));
            };
            self.replay().run.failures.redriven.push((failure, redrive));
            attempts_before_redrive = attempts;
        }
    }

    /// Returns the value of the attempt that has succeeded, if one has.
    pub(crate) async fn saved_result(&self, name: &str) -> Result<Option<Json>, JobError> {
        let mut number = 1;
        loop {
            match self.saved_as_stored::<Json>(&attempt_name(name, number)).await? {
                Some(value) if FailedAttempt::decode(value.get().as_bytes()).is_some() => {
                    // Mark the sleep after this attempt as reached. The replay would otherwise wait for the handler to
                    // ask for that saved step.
                    self.sequencer.note_reached(&backoff_name(name, number));
                    number += 1;
                }
                // The handler asks because it is about to do the work.
                None if let Some(error) = self.lost_lock(name) => return self.interrupt(error).await,
                value => return Ok(value),
            }
        }
    }

    /// Ends the run with an error that the handler must not see, because a replay would not. It never returns.
    pub(super) async fn interrupt<T>(&self, error: JobError) -> T {
        let call = self.sequencer.enter();
        call.run(Box::pin(self.end_run(&call, error))).await
    }

    /// Waits until no step's work is running. This precedes each error, so that the handler neither drops such work nor
    /// compensates before it. No other step returns meanwhile, so a replay sees the results in the same order.
    pub(super) async fn wait_for_running_steps(&self) {
        let call = self.sequencer.enter();
        // The order 0 goes before all results.
        call.run(call.wait_to_fail(Rank::Recorded(0))).await;
    }
}

/// Does the work of an attempt that has no saved value, and returns the value to save.
async fn run_attempt<F>(
    job: &Attempt,
    step: &str,
    attempt: StepAttempt,
    policy: StepPolicy,
    work: impl FnOnce(StepAttempt) -> F,
) -> Result<Json, JobError>
where
    F: Future<Output = Result<StepOutcome, JobError>>,
{
    if step.len() > MAX_NAME_BYTES || attempt.max_attempts < 1 {
        return Err(JobError::fail(format!(
            "the step {step:?} needs a name of at most {MAX_NAME_BYTES} bytes, and at least one attempt"
        )));
    }
    let name = &attempt.stored_name;
    job.replay()
        .run
        .stored_names
        .insert(step.to_owned(), name.clone());
    if policy.fails_on_crash && has_crashed_alone(job, name) {
        let message =
            "outcome unknown: the process crashed during this step, so its work may or may not have happened";
        tracing::warn!(queue = %job.queue, job = job.id, step = name, "{message}");
        let error = ErrorRecord::encode(ErrorRecord::OUTCOME_UNKNOWN, message);
        return Ok(FailedAttempt {
            error,
            retry_in: None,
        }
        .encode());
    }
    if policy.fails_on_crash && job.isolation.runs_alone.load(Relaxed) {
        Box::pin(begin_alone(job, name)).await?;
    }

    match work(attempt.clone()).await? {
        StepOutcome::Value(value) if FailedAttempt::decode(value.get().as_bytes()).is_some() => {
            Err(JobError::fail(format!(
                "the result of the step {name:?} has the reserved key \"(failed)\""
            )))
        }
        StepOutcome::Value(value) => Ok(value),
        StepOutcome::Failed {
            error,
            delay,
            is_permanent,
        } => {
            let usual_delay = match policy.backoff_base_s.unwrap_or(job.options.backoff_base_s) {
                ..=0 => 0,
                base => backoff(attempt.number, base),
            };
            let is_retried = attempt.number < attempt.max_attempts && !is_permanent;
            job.facts.has_failed_step.fetch_or(is_retried, Relaxed);
            let mut retry_in = is_retried.then_some(delay.unwrap_or(usual_delay));
            // A saved back-off would suspend the job, and so release its locks (CP-24).
            if let Some(delay @ 1..) = retry_in.filter(|_| job.holds_lock()) {
                sleep(Duration::from_secs(delay.unsigned_abs())).await;
                retry_in = Some(0);
            }
            Ok(FailedAttempt { error, retry_in }.encode())
        }
    }
}
