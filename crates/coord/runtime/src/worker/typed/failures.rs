//! Logs a worker's failures, and passes them to the app's error hooks (CJ-29, CS-15).

use std::{pin::pin, sync::Arc, time::Duration};

use esker_db_api::sleep;
use futures_util::future::{Either, select};
use tokio::runtime::Handle;

use crate::{
    Attempt, BoxFuture, ConsumerFailure, HookBacklog, JobFailure,
    worker::{
        attempt::facts::FailureObserver,
        outcomes::{Observers, log_failure},
    },
};

/// The time for which a stopping worker waits for its error hooks.
const HOOK_TIMEOUT: Duration = Duration::from_secs(5);

type JobHook = Arc<dyn Fn(JobFailure, Arc<Attempt>) -> BoxFuture<'static, ()> + Send + Sync>;
type ConsumerHook = Arc<dyn Fn(ConsumerFailure) -> BoxFuture<'static, ()> + Send + Sync>;

/// The callbacks that the app has registered with `Worker::on_error` and `Worker::on_consumer_error`.
#[derive(Clone, Default)]
pub(super) struct ErrorHooks {
    pub(super) of_jobs: Vec<JobHook>,
    pub(super) of_consumers: Vec<ConsumerHook>,
}

/// Logs each failure, and spawns a task for each of its hooks.
pub(super) struct FailureReporter {
    hooks: ErrorHooks,
    pub(super) backlog: HookBacklog,
}

impl FailureReporter {
    pub(super) fn new(hooks: ErrorHooks) -> Arc<Self> {
        Arc::new(Self {
            hooks,
            backlog: HookBacklog::default(),
        })
    }

    pub(super) fn observers(self: &Arc<Self>) -> Observers {
        Observers {
            failures: Some(Arc::<Self>::clone(self)),
            metrics: None,
        }
    }

    /// Waits until no hook is running, for at most `HOOK_TIMEOUT`.
    pub(super) async fn wait_for_hooks(&self) {
        if let Either::Right(_) = select(pin!(self.backlog.emptied()), pin!(sleep(HOOK_TIMEOUT))).await {
            tracing::warn!("an error hook is still running; the worker no longer waits for it");
        }
    }

    /// Logs a consumer's failed batch, and starts its hooks.
    pub(super) fn on_consumer_failure(&self, failure: &ConsumerFailure) {
        tracing::warn!(
            stream = failure.stream,
            consumer = failure.consumer,
            first_offset = failure.first_offset,
            last_offset = failure.last_offset,
            attempt = failure.attempt,
            error = failure.error,
            "a consumer has failed"
        );

        for hook in self.hooks.of_consumers.iter().cloned() {
            let failure = failure.clone();
            self.spawn_hook(failure.error.len(), async move { hook(failure).await });
        }
    }

    /// Runs a hook in a task of its own, which `wait_for_hooks` waits for.
    fn spawn_hook(&self, bytes: usize, hook: impl Future<Output = ()> + Send + 'static) {
        // A worker still reports jobs that have failed permanently while it is being dropped. That can happen outside of a
        // runtime, where no hook can run.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let entry = self.backlog.add(bytes);
        runtime.spawn(async move {
            hook.await;
            drop(entry);
        });
    }
}

impl FailureObserver for FailureReporter {
    fn backlog(&self) -> Option<&HookBacklog> {
        Some(&self.backlog)
    }

    fn on_stored(&self, job: &Attempt, failure: JobFailure) {
        log_failure(job, &failure);

        for hook in self.hooks.of_jobs.iter().cloned() {
            let failure = failure.clone();
            let job = job.shared();
            let bytes = failure.error.len() + job.payload.as_bytes().len();
            self.spawn_hook(bytes, async move { hook(failure, job).await });
        }
    }
}
