//! Logs the failed runs of a worker, and passes them to its error hooks (CJ-29).

use std::{pin::pin, sync::Arc, time::Duration};

use esker_db_api::sleep;
use futures_util::future::{Either, select};
use tokio::{runtime::Handle, sync::watch};

use crate::{
    Attempt, BoxFuture, JobFailure, log_targets,
    worker::outcomes::{FailureObserver, Observers, log_failure},
};

/// The time for which a stopping worker waits for its error hooks.
const HOOK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type ErrorHook = Arc<dyn Fn(JobFailure, Arc<Attempt>) -> BoxFuture<'static, ()> + Send + Sync>;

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

    pub(super) fn observers(self: &Arc<Self>) -> Observers {
        Observers {
            failures: Some(Arc::<Self>::clone(self)),
            metrics: None,
        }
    }

    pub(super) async fn wait_for_hooks(&self) {
        if let Either::Right(_) = select(pin!(self.running_hooks.closed()), pin!(sleep(HOOK_TIMEOUT))).await {
            tracing::warn!(
                target: log_targets::WORKER_FAILURES,
                "an error hook is still running; the worker no longer waits for it"
            );
        }
    }
}

impl FailureObserver for FailureReporter {
    fn on_stored(&self, job: &Attempt, failure: JobFailure) {
        log_failure(job, &failure);

        // A worker can be dropped outside of its runtime, with deaths that it has not reported yet.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        for hook in self.hooks.iter().cloned() {
            let failure = failure.clone();
            let job = job.shared();
            let running = self.running_hooks.subscribe();
            runtime.spawn(async move {
                hook(failure, job).await;
                drop(running);
            });
        }
    }
}
