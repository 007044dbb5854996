//! One run of a workflow in Rust: typed values, panics, and errors that end the run (WORK-13).
//!
//! The job's [`Attempt`] points to this run. So a helper function that takes a plain `Attempt` runs the same kind of
//! step as the workflow's own handler.
//!
//! A *run* is one execution of the handler. It starts from the top, and *replays* the steps that earlier runs have
//! saved, including their errors. The handler must therefore see only errors that are saved. Any other error, such as a
//! lost connection to the store, *interrupts* the run: the step never returns, and `TypedRun::run` drops the handler.

use std::{
    collections::BTreeMap,
    future::{pending, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
    thread,
};

use esker_db_api::panic_message;
use futures_util::FutureExt as _;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};

use super::{
    replay::sequencer::Rank,
    retries::{StepAttempt, StepOutcome, StepPolicy, WorkflowRun},
    step_attempts::{ErrorRecord, SavedError},
};
use crate::{Attempt, JobError, Name, Payload, StepError, log_targets, worker::error::FailureAction};

/// Wraps `WorkflowRun`, which handles only JSON, for a handler with typed values.
#[derive(Default)]
pub(crate) struct TypedRun {
    /// Retries the steps, and saves their values and errors.
    steps: WorkflowRun,
    /// The stored name of the latest attempt of each step that has worked in this run.
    stored_names: Mutex<BTreeMap<String, String>>,
    /// An error that ends the run. The handler must not see it, because a replay would not.
    interruption: Mutex<Option<JobError>>,
}

impl TypedRun {
    /// Starts a run, and links the job to it. The link is weak, so middleware that runs before or after the handler
    /// gets plain steps, without retries of their own.
    pub(crate) fn begin(job: &Attempt) -> Arc<Self> {
        let run = Arc::default();
        job.workflow.get_or_init(|| Arc::downgrade(&run));
        run
    }

    /// Returns the job's run, or `None` unless a workflow's handler is running.
    pub(super) fn of(job: &Attempt) -> Option<Arc<Self>> {
        job.workflow.get()?.upgrade()
    }

    /// Runs the handler until it returns or is interrupted.
    pub(crate) async fn run<R>(
        &self,
        job: &Attempt,
        handler: impl Future<Output = Result<R, JobError>>,
    ) -> Result<R, JobError> {
        // In a workflow, each saved step resets the job's attempts (CP-11). The code that enqueues a task does not know
        // that it is a workflow, so the worker sets that option. A first attempt has nothing to reset.
        if job.attempts > 1 {
            job.count_attempts_per_step().await?;
        }

        let error = {
            let mut handler = pin!(handler);
            let running = poll_fn(|cx| {
                let polled = handler.as_mut().poll(cx);
                lock(&self.interruption)
                    .take()
                    .map_or(polled, |error| Poll::Ready(Err(error)))
            });
            match running.await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            }
        };
        Err(Box::pin(self.steps.conclude(job, error)).await)
    }

    /// Returns a step's value, or the error of its last attempt.
    pub(crate) async fn step<T, F>(
        &self,
        job: &Attempt,
        name: &str,
        policy: StepPolicy,
        mut work: impl FnMut() -> F,
    ) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        if job.sequencer.is_inside_call() {
            let reason =
                format!("the step {name:?} is inside another, but a workflow's steps cannot be nested");
            return self.interrupt(job, JobError::fail(reason)).await;
        }

        let begin_attempt = |attempt: StepAttempt| {
            lock(&self.stored_names).insert(name.to_owned(), attempt.stored_name);
            outcome_of(name, attempt.number, catch_unwind(AssertUnwindSafe(&mut work)))
        };

        // The inner `Err` is the step's saved error, which the handler gets. The outer one interrupts the run.
        let error = match Box::pin(self.steps.step(job, name, policy, begin_attempt)).await {
            Ok(Ok(value)) => match decode_step(job, name, &value) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            },
            Ok(Err(error)) => {
                wait_for_running_steps(job).await;
                return Err(StepError(SavedError {
                    step: Name::trusted(name),
                    record: ErrorRecord::decode(&error),
                }));
            }
            Err(error) => error,
        };
        self.interrupt(job, error).await
    }

    /// Like [`step`](Self::step), for work that can be called only once. Each further attempt needs a replay.
    pub(super) async fn step_once<T, F>(
        &self,
        job: &Attempt,
        name: &str,
        work: impl FnOnce() -> F,
    ) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let mut unused = Some(work);
        let attempt = move || {
            let work = unused.take();
            async move { work.ok_or_else(JobError::replay)?().await }
        };
        self.step(job, name, StepPolicy::default(), attempt).await
    }

    /// Returns the value of the attempt that has succeeded, if one has.
    pub(super) async fn saved<T: DeserializeOwned>(job: &Attempt, name: &str) -> Result<Option<T>, JobError> {
        let value = WorkflowRun::saved(job, name).await?;
        value.map(|value| decode_step(job, name, &value)).transpose()
    }

    /// Returns the name under which the current attempt of a running step is saved.
    pub(super) fn stored_name(&self, step: &str) -> Option<String> {
        lock(&self.stored_names).get(step).cloned()
    }

    /// Ends the run with this error. It never returns.
    async fn interrupt<T>(&self, job: &Attempt, error: JobError) -> T {
        wait_for_running_steps(job).await;
        lock(&self.interruption).get_or_insert(error);
        pending().await
    }
}

/// Waits until no step's work is running. The handler gets no other answer meanwhile, so a replay sees the same order.
async fn wait_for_running_steps(job: &Attempt) {
    let call = job.sequencer.enter();

    // The sequencer lets concurrent calls continue by rank. The order 0 goes before all numbered answers.
    call.run(call.wait_to_fail(Rank::Recorded(0))).await;
}

fn decode_step<T: DeserializeOwned>(job: &Attempt, name: &str, value: &RawValue) -> Result<T, JobError> {
    job.decode(&Name::trusted(name), &Payload::new(value.get().to_owned()))
}

/// Runs one attempt of a step, unless its closure has panicked already. An error ends the run, and nothing is saved.
async fn outcome_of<T: Serialize>(
    step: &str,
    attempt: i64,
    work: thread::Result<impl Future<Output = Result<T, JobError>>>,
) -> Result<StepOutcome, JobError> {
    let ended = match work {
        Ok(work) => AssertUnwindSafe(work).catch_unwind().await,
        Err(panic) => Err(panic),
    };
    let error = match ended {
        Ok(Ok(value)) => {
            let not_json =
                |error| JobError::fail(format!("the result of the step {step:?} is not JSON: {error}"));
            return to_raw_value(&value).map(StepOutcome::Value).map_err(not_json);
        }
        Ok(Err(error)) => error,
        Err(panic) => JobError::retry(format!("panicked: {}", panic_message(&*panic))),
    };

    let delay = match error.action {
        FailureAction::Retry(delay) => delay,
        FailureAction::Fail => None,
        // A snooze, a release or the like is a request about the whole job, and not a failure of the step.
        _ => return Err(error),
    };
    let message = error.text().unwrap_or_default();
    tracing::warn!(target: log_targets::WORKER_WORKFLOW, step, attempt, error = message, "a step has failed");
    Ok(StepOutcome::Failed {
        error: ErrorRecord::encode("Error", message),
        delay,
        is_permanent: error.action == FailureAction::Fail,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
