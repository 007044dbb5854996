//! The end of a run: decides the job's next state, and stores it.
//!
//! The handler's result becomes a [`Verdict`]. Storing the verdict ends the claim. If the claim is no longer valid,
//! nothing is stored, and the outcome is [`RunOutcome::Lost`].
//!
//! A *crash* is the death of the process in which a handler ran. Any job in that process may have caused it, so the
//! crash is stored with the job, and a later run can be [isolated](crate::worker::isolation) (CJ-21).

use std::{any::Any, pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};

use esker_db_api::{Backoff, panic_message, sleep};
use futures_util::future::select;

use super::RunContext;
use crate::{
    ClaimEnd, Crash, JobState, Name, Outcome, Result, StepAction, StepCall, StepReply, backoff, last_error,
    worker::{
        attempt::{Attempt, interruption::Interruption},
        error::{FailureAction, FailureCause, JobError, JobFailure},
        report::RunOutcome,
        start::Placement,
    },
    workflows::retries::crashes::{ProcessOutcome, note_end_of_run},
};

/// How long `VerdictWriter::end_isolation` may continue after the grace period of a stopping worker has expired.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(2);

/// The next state that a run asks for.
pub(super) enum Verdict {
    /// The handler has succeeded, so the job is acknowledged as done.
    Ack,
    /// A transaction of the handler has acknowledged the job, if it was committed.
    AckedInTransaction,
    /// The handler waits for a timer, a signal or child jobs. This request to the store suspends the job until then.
    Sleep(Box<StepCall>),
    /// The job is retried, delayed, released or marked as dead, as the error's `action` says.
    NotDone(JobError, FailureCause),
}

impl Verdict {
    /// The verdict of a handler that has returned or panicked.
    pub(super) fn of(done: Result<Result<(), JobError>, Box<dyn Any + Send>>, job: &Attempt) -> Self {
        match done {
            Ok(Ok(())) if job.transaction.acks_job.load(Relaxed) => Self::AckedInTransaction,
            Ok(Ok(())) => Self::Ack,
            Ok(Err(error)) => Self::NotDone(error, FailureCause::Error),
            Err(panic) => {
                let error = JobError::retry(format!("panicked: {}", panic_message(&*panic)));
                Self::NotDone(error, FailureCause::Panic)
            }
        }
    }

    /// The verdict of a handler that the worker has dropped before it returned.
    pub(super) fn after(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Timeout => {
                Self::NotDone(JobError::retry(last_error::TIMED_OUT), FailureCause::Timeout)
            }
            Interruption::Sleep(call) => Self::Sleep(call),
            Interruption::Abort(error) => Self::NotDone(error, FailureCause::Error),
        }
    }

    /// The verdict that gives the job back to its queue without counting the attempt. Its cause is a placeholder,
    /// because a release is not reported as a failure.
    pub(super) fn release() -> Self {
        Self::NotDone(JobError::release(), FailureCause::Error)
    }

    /// Stores the verdict, and notes a stored failure for the run's report.
    pub(super) async fn store(self, job: &Attempt, context: RunContext<'_>) -> Result<RunOutcome> {
        let writer = VerdictWriter { job, context };
        match self {
            Self::Ack => writer.ack().await,
            Self::Sleep(call) => Box::pin(writer.sleep(&call)).await,
            Self::NotDone(error, cause) => Box::pin(writer.end_claim(error, cause)).await,
            Self::AckedInTransaction => {
                // The worker cannot see whether the transaction was committed, so it tries to store a retry. A commit
                // has ended the claim, so a lost claim counts as an acknowledgement.
                let error = JobError::retry("the handler's transaction was not committed");
                let outcome = Box::pin(writer.end_claim(error, FailureCause::Error)).await?;
                Ok(if outcome == RunOutcome::Lost {
                    RunOutcome::Acked
                } else {
                    outcome
                })
            }
        }
    }
}

/// How to end the claim of a job that is not done.
struct EndPlan {
    /// The change that the store makes to the job.
    change: ClaimEnd,
    /// The crash to store with the job.
    crash: Option<Crash>,
    /// What the worker expects to report.
    outcome: RunOutcome,
}

/// Stores the verdict of one run.
struct VerdictWriter<'a> {
    job: &'a Attempt,
    context: RunContext<'a>,
}

impl VerdictWriter<'_> {
    async fn ack(&self) -> Result<RunOutcome> {
        let handle = &self.job.handle;
        let assignment = self.context.assignment();
        let ack = || async move {
            let was_valid = match assignment {
                Some(assignment) => assignment.slot.ack(handle).await?,
                None => handle.ack().await?,
            };
            Ok(was_valid.then_some(RunOutcome::Acked))
        };
        self.write_with_retries(RunOutcome::Acked, ack).await
    }

    /// Suspends the job. If the store refuses that, the run counts as lost.
    async fn sleep(&self, call: &StepCall) -> Result<RunOutcome> {
        self.end_isolation(ProcessOutcome::Survived).await;

        let engine = &self.job.handle.engine;
        let sleep = || async move {
            let reply = engine.step(call.clone()).await?;
            Ok((reply != StepReply::Refused).then_some(RunOutcome::Postponed))
        };
        self.write_with_retries(RunOutcome::Postponed, sleep).await
    }

    /// Stores the end of a run that has not completed its job. `error.action` says what the run asks for.
    async fn end_claim(&self, error: JobError, cause: FailureCause) -> Result<RunOutcome> {
        let job = self.job;
        let process = match error.action {
            FailureAction::Crash => ProcessOutcome::Crashed,
            _ => ProcessOutcome::Survived,
        };
        self.end_isolation(process).await;

        let attempt = match error.action {
            // A saved step may have reset the stored count (CP-11), on which the back-off and the job's death depend.
            FailureAction::Retry(_) | FailureAction::Crash | FailureAction::Fail => {
                job.counted_attempts().await
            }
            // The other actions skip that read, so that a stopping worker can release its jobs at once.
            _ => job.attempts,
        };

        let panicked = cause == FailureCause::Panic;
        let plan = if error.action == FailureAction::Crash && self.spares_last_attempt(attempt).await? {
            self.plan_spared_crash(&error, attempt, panicked)
        } else {
            self.plan_end(&error, attempt, panicked)
        };

        // `error.step` names a step whose saved value the handler could not decode. (If the step's own work has failed,
        // `workflows/retries.rs` clears the field first.) The mark needs the claim, so it precedes the last write.
        if let (RunOutcome::Failed { .. }, Some(step)) = (plan.outcome, &error.step) {
            self.mark_unreadable(step).await;
        }

        let outcome = self.write_end(plan, panicked).await?;
        if matches!(outcome, RunOutcome::Retried { .. } | RunOutcome::Failed { .. }) {
            let failure = JobFailure {
                error: error.text.unwrap_or_default(),
                cause,
                attempt,
                is_dead: matches!(outcome, RunOutcome::Failed { .. }),
            };
            job.facts.failure.get_or_init(|| failure);
        }
        Ok(outcome)
    }

    /// Translates the error's action into a change of the job. `attempt` is the number of the attempt that has ended.
    fn plan_end(&self, error: &JobError, attempt: i64, panicked: bool) -> EndPlan {
        let job = self.job;
        let retry = |delay: Option<i64>| EndPlan {
            change: ClaimEnd::Retry {
                error: error.text.clone(),
                delay: delay.unwrap_or_else(|| backoff(attempt, job.options.backoff_base_s)),
            },
            crash: None,
            outcome: if attempt < job.options.max_attempts {
                RunOutcome::Retried { panicked }
            } else {
                RunOutcome::Failed { panicked }
            },
        };
        let give_back = |change, outcome| EndPlan {
            change,
            // The job's previous crash is stored again, so that its next run is isolated too.
            crash: job.isolation.previous_crash.get().copied(),
            outcome,
        };

        match error.action {
            FailureAction::Retry(delay) => retry(delay),
            FailureAction::Crash => EndPlan {
                crash: Some(self.context.placement().crash_extent()),
                ..retry(None)
            },
            FailureAction::Fail => EndPlan {
                change: ClaimEnd::Fail(error.text.clone()),
                crash: None,
                outcome: RunOutcome::Failed { panicked },
            },
            FailureAction::Snooze(delay) => EndPlan {
                change: ClaimEnd::Snooze(delay.max(1)),
                crash: None,
                outcome: RunOutcome::Postponed,
            },
            FailureAction::Release => give_back(ClaimEnd::Release, RunOutcome::Released),
            FailureAction::Replay => give_back(ClaimEnd::Release, RunOutcome::Postponed),
            FailureAction::Decline(delay) => {
                let reason = error.to_string();
                give_back(ClaimEnd::Decline { reason, delay }, RunOutcome::Postponed)
            }
        }
    }

    /// Plans a retry that uses no attempt. `Decline` is the change that stores an error and a delay without counting one.
    fn plan_spared_crash(&self, error: &JobError, attempt: i64, panicked: bool) -> EndPlan {
        EndPlan {
            change: ClaimEnd::Decline {
                reason: error.to_string(),
                delay: backoff(attempt, self.job.options.backoff_base_s),
            },
            crash: Some(self.context.placement().crash_extent()),
            outcome: RunOutcome::Retried { panicked },
        }
    }

    /// Stores a plan. A late write may have changed the count of attempts, so the store's answer overrides the plan on
    /// whether the job has died (CJ-45).
    async fn write_end(&self, plan: EndPlan, panicked: bool) -> Result<RunOutcome> {
        let EndPlan {
            change,
            crash,
            outcome,
        } = plan;
        let handle = &self.job.handle;
        let change = change.with_short_error();
        let write = || async {
            let ending =
                (handle.engine).end_claim(handle.queue(), handle.claim.clone(), change.clone(), crash);
            Ok(ending.await?.map(|state| match outcome {
                _ if state == JobState::Dead => RunOutcome::Failed { panicked },
                RunOutcome::Failed { .. } => RunOutcome::Retried { panicked },
                other => other,
            }))
        };
        self.write_with_retries(outcome, write).await
    }

    /// Returns whether a crash has ended the job's last attempt in a process that it shared with others. That
    /// attempt does not count, and runs again alone (CJ-47).
    ///
    /// The job then does not die of a crash that another job may have caused. A job with only one attempt is never
    /// spared.
    async fn spares_last_attempt(&self, attempt: i64) -> Result<bool> {
        let job = self.job;
        let is_last_retry = attempt > 1 && attempt >= job.options.max_attempts;
        let has_shared_process = job.isolation.previous_crash.get().is_none()
            && self.context.placement() != Placement::SingleJobProcesses;

        // Only a dispatcher isolates jobs.
        let can_isolate = self.context.dispatched.is_some();
        Ok(is_last_retry && has_shared_process && can_isolate && job.queue_settings().await?.isolate)
    }

    /// Finishes the bookkeeping of an isolated run, while the claim still allows writes. Other runs write nothing here.
    ///
    /// 1. While a job waits to run alone, its stored count of attempts is lowered by one, so that another job's crash
    ///    cannot use up its last attempt. If the run has ended during that wait, the count is restored.
    /// 2. Each step that has begun in isolation and not finished gets a note of how the run has ended. A later run can
    ///    then fail a step that has crashed its process, instead of repeating it (CP-16).
    ///
    /// A stopping worker abandons both writes after `LAST_WRITES_TIMEOUT`, once its grace period has expired.
    async fn end_isolation(&self, process: ProcessOutcome) {
        let writing = async {
            // If this fails, the count stays too low, which only gives the job one more attempt.
            let _not_counted = self.job.recount_attempt().await;
            note_end_of_run(self.job, process).await;
        };
        let time_is_over = async {
            self.context.grace_expired.cancelled().await;
            sleep(LAST_WRITES_TIMEOUT).await;
        };
        select(pin!(writing), pin!(time_is_over)).await;
    }

    /// Marks the step whose value the job could not decode. The mark lets an operator replace that value with a signal
    /// (CP-10). If the mark cannot be written, the remaining repair is a redrive from that step.
    async fn mark_unreadable(&self, step: &Name) {
        let handle = &self.job.handle;
        let mark = self
            .job
            .step_call(step, StepAction::MarkUnreadable(handle.claim.clone()));
        if let Err(error) = handle.engine.step(mark).await {
            tracing::warn!(
                job = self.job.id,
                error = error.report(),
                "could not mark a step as unreadable; redrive the job from it"
            );
        }
    }

    /// Runs `write`, which returns the stored outcome, or `None` if the claim was not valid.
    ///
    /// A transient error is retried until the claim has certainly expired, or the worker's grace period is over.
    async fn write_with_retries<F>(&self, expected: RunOutcome, write: impl Fn() -> F) -> Result<RunOutcome>
    where
        F: Future<Output = Result<Option<RunOutcome>>>,
    {
        let grace_expired = self.context.grace_expired;
        let mut backoff = Backoff::default();
        let mut may_be_stored = false;
        loop {
            let error = match write().await {
                Ok(Some(outcome)) => return Ok(outcome),
                // If an earlier call lost its answer and the claim is gone now, that call did the work.
                Ok(None) if may_be_stored => return Ok(expected),
                Ok(None) => return Ok(RunOutcome::Lost),
                Err(error) => error,
            };
            if !error.is_transient() || !self.job.lease.may_be_valid() || grace_expired.is_cancelled() {
                return Err(error);
            }

            may_be_stored |= error.outcome() == Outcome::Unknown;
            tracing::warn!(
                queue = %self.job.queue,
                job = self.job.id,
                error = error.report(),
                "could not store the result of a job; retrying"
            );
            grace_expired.run_until_cancelled(backoff.wait()).await;
        }
    }
}
