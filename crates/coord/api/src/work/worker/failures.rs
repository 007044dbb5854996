//! Logs the failed runs of a worker, and passes them to its error hooks (CJ-29).

use std::{pin::pin, sync::Arc, time::Duration};

use esker_db_api::sleep;
use futures_util::future::{Either, select};
use tokio::sync::watch;

use crate::{Attempt, BoxFuture, work::remote::FailureObserver};

/// The time for which a stopping worker waits for its error hooks.
const HOOK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type ErrorHook = Arc<dyn Fn(JobFailure, Arc<Attempt>) -> BoxFuture<'static, ()> + Send + Sync>;

/// A failed run of a job, as an [error hook](crate::Worker::on_error) gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobFailure {
    /// The error that was stored with the job.
    pub error: String,
    /// The way in which the run has failed.
    pub cause: FailureCause,
    /// The number of the attempt. It is lower than the job's own count if a step has reset that (CP-11).
    pub attempt: i64,
    /// True if the job is dead, and false if it will be retried.
    pub is_dead: bool,
}

/// The way in which a run has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureCause {
    /// The handler or its middleware has returned an error, or the payload could not be decoded.
    Error,
    /// The handler or its middleware has panicked.
    Panic,
    /// The run has exceeded its [timeout](crate::Task::timeout).
    Timeout,
}

pub(super) struct FailureReporter {
    hooks: Vec<ErrorHook>,
    /// Each running hook holds a receiver.
    running_hooks: watch::Sender<()>,
}

impl FailureReporter {
    pub(super) fn new(hooks: Vec<ErrorHook>) -> Arc<Self> {
        Arc::new(Self {
            hooks,
            running_hooks: watch::Sender::default(),
        })
    }

    pub(super) async fn wait_for_hooks(&self) {
        if let Either::Right(_) = select(pin!(self.running_hooks.closed()), pin!(sleep(HOOK_TIMEOUT))).await {
            tracing::warn!("an error hook is still running; the worker no longer waits for it");
        }
    }
}

impl FailureObserver for FailureReporter {
    fn on_stored(&self, job: &Attempt, failure: JobFailure) {
        let JobFailure { error, attempt, .. } = &failure;
        if failure.is_dead {
            tracing::error!(queue = %job.queue, job = job.id, attempt, error, "a job is dead");
        } else {
            tracing::warn!(queue = %job.queue, job = job.id, attempt, error, "a job has failed, and will be retried");
        }

        for hook in self.hooks.iter().cloned() {
            let failure = failure.clone();
            let job = job.shared();
            let running = self.running_hooks.subscribe();
            tokio::spawn(async move {
                hook(failure, job).await;
                drop(running);
            });
        }
    }
}
