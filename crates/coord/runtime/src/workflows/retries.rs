//! Retries the steps of a workflow, for handlers in all languages (WORK-13).
//!
//! A *step* is a named piece of a job's work whose value is saved. Each *run* of the job starts its handler from the
//! top, and *replays* the saved steps: it gets their values without repeating their work. Each step has its own
//! *attempts*. Every attempt is saved under its own name, even if it fails, so that every replay gets the same errors.
//! `step_attempts.rs` of the api has the stored form. The parameter `job: &Attempt` is the present run of the whole job, and
//! not an attempt of a step.
//!
//! - A *call* is one request of the handler, such as for a step. The calls of a run are numbered.
//! - The *order* of a saved step is its position in the job's history. `Attempt::saved_order` returns it, or `None` if
//!   the step does not exist.
//! - A *note* is an extra step that records a fact about an attempt. `Attempt::save_note` writes it at the given order,
//!   or with `None` at the end of the history.
//!
//! # Redrives (CP-15)
//!
//! A job that has failed permanently is *dead*, and a *redrive* makes it pending again. A redrive must retry the step that
//! has ended the job, but never one whose error the handler has dealt with, for example by paying in another way. So a
//! run that is about to die saves the note `Fatal` for each step that should be retried. The redrive adds the note
//! `Redriven` to those steps, and a replay gives new attempts to each step that has both notes. If the handler has done
//! further work after the error that it returns, that may be a refund, so the job gets a note that only force overrides (CP-23).
//!
//! # Crashes (CP-16)
//!
//! After a crash, a worker *isolates* the job: it runs the job alone, so that another crash is the job's own. Notes
//! then record during which attempt that crash happens, so that the step can fail instead of crashing again.
//! `begin_alone` describes those notes.

use std::{mem::take, sync::atomic::Ordering::Relaxed, time::Duration};

use esker_db_api::sleep;
use serde_json::value::RawValue;

use super::{
    replay::rank::Rank,
    retry_warning::RetryWarning,
    run_state::{Failures, FinalFailure},
};
use crate::{
    AttemptNote, COMPENSATION_NOTE, Crash, ErrorRecord, FailedAttempt, MAX_NAME_BYTES, StepHistory,
    attempt_name, backoff, backoff_name,
    worker::{
        attempt::Attempt,
        error::{FailureAction, JobError},
    },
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

        // `attempts` counts all attempts, and gives each its stored name. Only those since the last redrive count
        // towards `max_attempts`.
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
                    self.sequencer.reach(&backoff_name(name, number));
                    number += 1;
                }
                // The handler asks because it is about to do the work.
                None if let Some(error) = self.lost_lock(name) => return self.interrupt(error).await,
                value => return Ok(value),
            }
        }
    }

    /// Takes the error that has ended the handler, and returns the one to store. If the job dies, this saves `Fatal`
    /// for the steps that a redrive should retry: the one that the error is about, and the unhandled ones.
    pub(crate) async fn conclude(&self, error: JobError) -> JobError {
        let failures = take(&mut self.replay().run.failures);
        let (Ok(error) | Err(error)) = failures.prepare_redrive(self, error).await;
        error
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
fn redrive_order(job: &Attempt, attempt: &str) -> Option<i64> {
    job.saved_order(&AttemptNote::Fatal.name(attempt))?;
    job.saved_order(&AttemptNote::Redriven.name(attempt))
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
    if policy.fails_on_crash && job.runs_alone.load(Relaxed) {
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

/// Returns the number of runs that have saved a numbered note about an attempt, such as `Alone(1)`, `Alone(2)` and so
/// on.
fn count_notes(job: &Attempt, attempt: &str, note: fn(u32) -> AttemptNote) -> u32 {
    let mut runs = 0;
    while job.saved_order(&note(runs + 1).name(attempt)).is_some() {
        runs += 1;
    }
    runs
}

/// Returns `true` if an earlier run has crashed during this attempt in isolation. [`begin_alone`] explains the notes.
fn has_crashed_alone(job: &Attempt, attempt: &str) -> bool {
    let has_note = |note: AttemptNote| job.saved_order(&note.name(attempt)).is_some();
    let runs = count_notes(job, attempt, AttemptNote::Alone);
    // If the latest `Alone` is this run's own, its `Survived` is missing only because the run has not ended yet.
    let began_in_this_run = job.replay().closing_notes.contains_key(attempt);

    has_note(AttemptNote::Crashed)
        || (runs > 0 && !began_in_this_run && !has_note(AttemptNote::Survived(runs)))
}

/// Saves the opening note of an attempt that begins in an isolated job, and chooses its closing note. The run keeps
/// that one in `closing_notes`, and `note_end_of_run` saves it.
///
/// - If the job is alone in its worker, any crash is its own. A dead worker can write nothing, so the run saves `Alone`
///   first, and `Survived` if it ends normally. `Alone` without `Survived` shows a crash.
/// - If the job only has a process of its own, another job may still kill the whole worker. The run saves `OwnProcess`,
///   and only a crash that the worker has seen counts, for which it saves `Crashed`.
async fn begin_alone(job: &Attempt, attempt: &str) -> Result<(), JobError> {
    let (opening_note, closing_note) = if job.previous_crash.get() == Some(&Crash::Process) {
        let run = count_notes(job, attempt, AttemptNote::OwnProcess) + 1;
        (AttemptNote::OwnProcess(run), AttemptNote::Crashed)
    } else {
        let run = count_notes(job, attempt, AttemptNote::Alone) + 1;
        (AttemptNote::Alone(run), AttemptNote::Survived(run))
    };
    job.replay()
        .closing_notes
        .insert(attempt.to_owned(), closing_note);

    // An isolated run is the job's last attempt. From here on, each saved step resets the job's count of attempts. The
    // note is such a step, so the job gets another run after a crash.
    job.count_attempts_per_step().await?;
    job.save_note(&opening_note.name(attempt), None).await
}

/// Notes how a run has ended, for each attempt that it has begun in isolation and not finished.
pub(crate) async fn note_end_of_run(job: &Attempt, has_crashed: bool) {
    let notes = take(&mut job.replay().closing_notes);
    for (attempt, note) in notes {
        // `Crashed` is saved only after a crash, and `Survived` only without one. An attempt with a saved value has
        // finished, and needs neither.
        let applies = has_crashed == (note == AttemptNote::Crashed);
        if applies
            && job.saved_order(&attempt).is_none()
            && let Err(error) = Box::pin(job.save_note(&note.name(&attempt), None)).await
        {
            tracing::warn!(
                job = job.id,
                step = attempt,
                error = error.text(),
                "could not note whether an interrupted step has crashed"
            );
        }
    }
}
