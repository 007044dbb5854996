//! Workflows in Rust: the typed interface to the steps of [`crate::workflows::retries`].

use std::{
    collections::BTreeMap,
    fmt,
    future::{pending, poll_fn},
    ops::Deref,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
    time::Duration,
};

use esker_db_api::panic_message;
use futures_util::FutureExt as _;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};

use super::JobContext;
use crate::{
    Effects, JobError, Joined, Name, Payload, log_targets,
    queues::options::ceil_seconds,
    worker::error::FailureAction,
    workflows::{
        replay::sequencer::Rank,
        retries::{StepAttempt, StepOutcome, StepPolicy, WorkflowRun},
        step_attempts::{ErrorRecord, SavedError},
    },
};

/// The running job, as the handler of a [workflow](crate::Worker::workflow) gets it.
///
/// Each run starts the handler from the top, and saved steps return their results or errors at once. Calls
/// can be combined with `join!`, `try_join!` and `select!`, but must be awaited in the handler's own task.
/// Durations are rounded up to whole seconds.
///
/// It dereferences to the [`JobContext`], which has the other calls, such as
/// [`spawn`](crate::Attempt::spawn), [`join`](crate::Attempt::join) and [`patched`](crate::Attempt::patched).
pub struct WorkflowContext<S = ()> {
    job: JobContext<S>,
    run: Arc<RunState>,
}

#[derive(Default)]
struct RunState {
    steps: WorkflowRun,
    /// The stored name of the latest attempt of each step that has worked in this run.
    stored_names: Mutex<BTreeMap<String, String>>,
    /// An error that ends the run. The handler must not see it, because a replay would not.
    interruption: Mutex<Option<JobError>>,
}

impl<S> WorkflowContext<S> {
    pub(super) fn new(job: JobContext<S>) -> Self {
        Self {
            job,
            run: Arc::default(),
        }
    }

    pub(super) fn share(&self) -> Self {
        Self {
            job: self.job.clone(),
            run: Arc::clone(&self.run),
        }
    }

    /// Runs the handler until it returns or is interrupted.
    pub(super) async fn run<R>(
        self,
        handler: impl Future<Output = Result<R, JobError>>,
    ) -> Result<R, JobError> {
        // The code that enqueues a task does not know that it is a workflow.
        if self.attempts > 1 {
            self.count_attempts_per_step().await?;
        }

        let error = {
            let mut handler = pin!(handler);
            let running = poll_fn(|cx| {
                let polled = handler.as_mut().poll(cx);
                lock(&self.run.interruption)
                    .take()
                    .map_or(polled, |error| Poll::Ready(Err(error)))
            });
            match running.await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            }
        };
        Err(Box::pin(self.run.steps.conclude(&self.job, error)).await)
    }

    /// Runs `work` until it succeeds, and saves its result (WORK-13).
    ///
    /// After an error or a panic, the step is retried with the job's attempts and back-off, unless the
    /// [`JobError`] says otherwise. Only the final error is returned. It is saved too, so each replay takes
    /// the same branch. If it leaves the handler, the job is dead, and a redrive retries the step.
    ///
    /// A step runs at least once, and cannot contain other steps, waits or spawns. Its error is returned once
    /// the other running steps have ended, so `try_join!` loses no work. In a loop, number the names.
    ///
    /// ```no_run
    /// # use esker_coord_api::{JobError, WorkflowContext};
    /// # async fn pay(_: &str) -> Result<String, JobError> { Ok(String::new()) }
    /// # async fn fulfil(job: WorkflowContext) -> Result<String, JobError> {
    /// let receipt = match job.step("card", || pay("card")).await {
    ///     Ok(receipt) => receipt,
    ///     Err(_) => job.step("wallet", || pay("wallet")).await?,
    /// };
    /// # Ok(receipt)
    /// # }
    /// ```
    pub async fn step<T, F>(&self, name: impl AsRef<str>, work: impl FnMut() -> F) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        self.step_with(name, StepOptions::default(), work).await
    }

    /// Like [`step`](Self::step), with its own options.
    pub async fn step_with<T, F>(
        &self,
        name: impl AsRef<str>,
        options: StepOptions,
        mut work: impl FnMut() -> F,
    ) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let name = name.as_ref();
        if self.sequencer.is_inside_call() {
            let reason =
                format!("the step {name:?} is inside another, but a workflow's steps cannot be nested");
            return self.interrupt(JobError::fail(reason)).await;
        }

        let begin_attempt = |attempt: StepAttempt| {
            lock(&self.run.stored_names).insert(name.to_owned(), attempt.stored_name);
            outcome_of(name, attempt.number, work())
        };
        let error = match Box::pin(self.run.steps.step(&self.job, name, options.0, begin_attempt)).await {
            Ok(Ok(value)) => match self.decode_step(name, &value) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            },
            Ok(Err(error)) => {
                self.wait_for_running_steps().await;
                return Err(StepError(SavedError {
                    step: Name::trusted(name),
                    record: ErrorRecord::decode(&error),
                }));
            }
            Err(error) => error,
        };
        self.interrupt(error).await
    }

    /// Returns the value of a step or a signal, or `None` if there is none. Failed attempts do not count.
    pub async fn saved<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JobError> {
        let value = WorkflowRun::saved(&self.job, name).await?;
        value.map(|value| self.decode_step(name, &value)).transpose()
    }

    /// Saves a step inside your transaction, like [`Attempt::save_in`](crate::Attempt::save_in). With the
    /// name of the running step, it saves that step's current attempt.
    pub async fn save_in<T: Serialize + ?Sized>(
        &self,
        effects: &mut Effects<'_>,
        name: &str,
        value: &T,
    ) -> Result<(), JobError> {
        let stored_name = lock(&self.run.stored_names).get(name).cloned();
        self.job
            .save_in(effects, stored_name.as_deref().unwrap_or(name), value)
            .await
    }

    /// Suspends the job for this time, like [`Attempt::sleep`](crate::Attempt::sleep).
    pub async fn sleep(&self, name: &str, duration: Duration) -> Result<(), JobError> {
        self.job.sleep(name, ceil_seconds(duration)).await
    }

    /// Returns the value of a signal, or `None` at the timeout, like [`Attempt::wait`](crate::Attempt::wait).
    pub async fn wait<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, JobError> {
        self.job.wait(name, ceil_seconds(timeout)).await
    }

    /// Returns the next value that was sent, or `None` at the timeout, like
    /// [`Attempt::receive`](crate::Attempt::receive).
    pub async fn receive<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, JobError> {
        self.job.receive(name, ceil_seconds(timeout)).await
    }

    /// Returns how the children have ended, or `None` at the timeout, like
    /// [`Attempt::join_within`](crate::Attempt::join_within).
    pub async fn join_within(&self, name: &str, timeout: Duration) -> Result<Option<Joined>, JobError> {
        self.job.join_within(name, ceil_seconds(timeout)).await
    }

    fn decode_step<T: DeserializeOwned>(&self, name: &str, value: &RawValue) -> Result<T, JobError> {
        self.decode(&Name::trusted(name), &Payload::new(value.get().to_owned()))
    }

    /// The handler gets no other answer meanwhile, so a replay sees the same order.
    async fn wait_for_running_steps(&self) {
        let call = self.sequencer.enter();
        call.run(call.wait_to_fail(Rank::Recorded(0))).await;
    }

    /// Ends the run with this error. It never returns.
    async fn interrupt<T>(&self, error: JobError) -> T {
        self.wait_for_running_steps().await;
        lock(&self.run.interruption).get_or_insert(error);
        pending().await
    }
}

/// Runs one attempt of a step. An error ends the run, and nothing is saved.
async fn outcome_of<T: Serialize>(
    step: &str,
    attempt: i64,
    work: impl Future<Output = Result<T, JobError>>,
) -> Result<StepOutcome, JobError> {
    let error = match AssertUnwindSafe(work).catch_unwind().await {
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

impl<S> Deref for WorkflowContext<S> {
    type Target = JobContext<S>;

    fn deref(&self) -> &JobContext<S> {
        &self.job
    }
}

impl<S> fmt::Debug for WorkflowContext<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkflowContext").field(&*self.job).finish()
    }
}

/// The options of one [step](WorkflowContext::step_with). The defaults are those of its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use]
pub struct StepOptions(StepPolicy);

impl StepOptions {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of attempts, which is at least 1.
    pub fn max_attempts(mut self, attempts: i64) -> Self {
        self.0.max_attempts = Some(attempts);
        self
    }

    /// Sets the delay after the first attempt. Later delays double, and zero retries at once.
    pub fn backoff_base(mut self, delay: Duration) -> Self {
        self.0.backoff_base_s = Some(ceil_seconds(delay));
        self
    }

    /// Lets the step fail with an [unknown outcome](StepError::is_outcome_unknown) once the process has
    /// crashed during it while its job ran alone (CP-16). By default, that crash makes the job dead, so no
    /// compensation can run.
    pub fn fail_on_crash(mut self) -> Self {
        self.0.fails_on_crash = true;
        self
    }
}

/// The final error of a [step](WorkflowContext::step). Its source has the message of the last attempt.
///
/// `?` turns it into a [`JobError`] that makes the job dead, also as the source of another error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the step {:?} has failed", .0.step.as_str())]
pub struct StepError(#[source] SavedError);

impl StepError {
    /// Returns the name of the step.
    pub fn step(&self) -> &str {
        self.0.step.as_str()
    }

    /// Returns the error of the last attempt, with its causes.
    pub fn message(&self) -> &str {
        &self.0.record.message
    }

    /// Returns `true` if the step has [crashed](StepOptions::fail_on_crash), so that its work may or may
    /// not have happened.
    pub fn is_outcome_unknown(&self) -> bool {
        self.0.record.class == ErrorRecord::OUTCOME_UNKNOWN
    }
}
