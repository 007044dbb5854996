//! Workflows in Rust: the typed interface to the steps of `workflows/typed_run.rs`.

use std::{fmt, ops::Deref, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use super::JobContext;
use crate::{
    JobError, ceil_seconds,
    workflows::{retries::StepPolicy, step_error::StepError},
};

/// The running job, as the handler of a [workflow](crate::Worker::workflow) gets it.
///
/// Each run starts the handler from the top, and saved steps return their results or errors at once. Calls
/// can be combined with `join!`, `try_join!` and `select!`, but must be awaited in the handler's own task.
///
/// It dereferences to the [`JobContext`], which has the other calls, such as [`sleep`](crate::Attempt::sleep),
/// [`wait`](crate::Attempt::wait), [`spawn`](crate::Attempt::spawn) and [`patched`](crate::Attempt::patched).
/// A helper that takes the [`JobContext`] runs the same kind of [step](crate::Attempt::step).
pub struct WorkflowContext<S = ()> {
    pub(super) job: JobContext<S>,
}

impl<S> WorkflowContext<S> {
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
    /// # use esker_coord_runtime::{JobError, WorkflowContext};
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
        work: impl FnMut() -> F,
    ) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        self.typed_step(name.as_ref(), options.0, work).await
    }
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

    /// Lets the step fail with an [unknown outcome](StepError::is_outcome_unknown) once the process has crashed during
    /// it while its job ran alone (CP-16). A worker runs a job alone after a crash, to learn whether that job was the
    /// cause. By default, such a second crash makes the job dead, so the handler cannot undo its earlier steps.
    pub fn fail_on_crash(mut self) -> Self {
        self.0.fails_on_crash = true;
        self
    }
}
