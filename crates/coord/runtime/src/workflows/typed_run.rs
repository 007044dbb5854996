//! One run of a workflow in Rust: typed values, panics, and errors that end the run (WORK-13).
//!
//! A *workflow* is a job whose handler is made of *steps*: named pieces of work whose results are saved. A step that
//! fails is retried, and each of its *attempts* is saved under its own *stored name*. The parameter `job: &Attempt` is
//! not an attempt of a step, but the current run of the whole job.
//!
//! A *run* is one execution of the handler. It starts from the top, and *replays* the steps that earlier runs have
//! saved, including their errors. The handler must therefore see only errors that are saved. Any other error, such as a
//! lost connection to the store, *interrupts* the run: the step never returns, and `TypedRun::run` drops the handler.
//!
//! A handler may run steps concurrently, as with `join!`. The job's *sequencer* lets them continue one at a time, in an
//! order that every replay repeats. Each step registers with the sequencer as a *call*.
//!
//! The job's [`Attempt`] points to this run. So a helper function that takes a plain `Attempt` runs the same kind of
//! step as the workflow's own handler.

use std::{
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
    replay::rank::Rank,
    retries::{StepAttempt, StepOutcome, StepPolicy},
    run_state::{TypedRun, WorkflowRun},
    step_error::{SavedError, StepError},
};
use crate::{
    ErrorRecord, Name, Payload,
    worker::{
        attempt::Attempt,
        error::{FailureAction, JobError},
    },
};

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
        // `job.attempts` counts runs of the whole job. In a workflow, each saved step resets that count (CP-11). The
        // code that enqueues a job does not know that it is a workflow, so the worker sets that option. A count of 1
        // needs no reset.
        if job.attempts > 1 {
            job.count_attempts_per_step().await?;
        }

        let error = {
            let mut handler = pin!(handler);
            // An interrupted step stays pending forever, so check for its error after each poll of the handler.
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

        // The handler has been dropped. If the error ends the job permanently, `conclude` notes which steps to retry in
        // case the job is started again.
        Err(Box::pin(self.steps.conclude(job, error)).await)
    }

    /// Runs or replays a step, and returns its value or the error of its last attempt. `work` is called once for each
    /// new attempt, as often as `policy` allows.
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

    /// Like [`step`](Self::step), for work that can be called only once. A second attempt in the same run interrupts
    /// the run with `JobError::replay`. The handler then starts from the top, and so supplies a new closure.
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

    /// Returns a step's saved value, if one of its attempts has succeeded.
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

/// Waits until no step's work is running. This precedes each error, which may drop the concurrent steps before their
/// results are saved. No other step returns to the handler meanwhile, so a replay sees the results in the same order.
async fn wait_for_running_steps(job: &Attempt) {
    let call = job.sequencer.enter();

    // The sequencer lets the call with the lowest rank continue first. `Recorded(n)` is the rank of a step that returns
    // the result with the number `n`, and 0 goes before all of those.
    call.run(call.wait_to_fail(Rank::Recorded(0))).await;
}

/// Decodes a step's saved JSON value.
fn decode_step<T: DeserializeOwned>(job: &Attempt, name: &str, value: &RawValue) -> Result<T, JobError> {
    job.decode(&Name::trusted(name), &Payload::new(value.get().to_owned()))
}

/// Runs the attempt of a step that has the number `attempt`. `work` is the result of calling the step's closure: its
/// future, or its panic.
///
/// Returns the outcome to save, which is a value or a failure. A panic is a failure that can be retried. `Err`
/// interrupts the run, and nothing is saved.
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
    tracing::warn!(step, attempt, error = message, "a step has failed");
    Ok(StepOutcome::Failed {
        // The saved record has a class name for the exceptions of Python and Node. Rust always uses `Error`.
        error: ErrorRecord::encode("Error", message),
        delay,
        is_permanent: error.action == FailureAction::Fail,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
