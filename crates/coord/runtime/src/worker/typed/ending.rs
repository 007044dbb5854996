//! Logs why a worker ends, because nobody may read the result of a spawned one (CJ-48).

use crate::Result;

/// Runs a worker, and logs its error, or that it is dropped before its end.
pub(super) async fn log_ending<T>(worker: impl Future<Output = Result<T>>) -> Result<T> {
    let mut guard = WarnOnDrop { has_ended: false };
    let result = worker.await;
    guard.has_ended = true;

    result.inspect_err(|error| {
        tracing::error!(
            error = error.report(),
            "the worker has ended with an error, and runs no more jobs"
        );
    })
}

/// Logs a warning if the worker's future is dropped before `has_ended` is set.
struct WarnOnDrop {
    has_ended: bool,
}

impl Drop for WarnOnDrop {
    fn drop(&mut self) {
        if !self.has_ended {
            tracing::warn!(
                "the worker was dropped without a stop, so its running jobs wait for their claims to expire; \
                 stop it through `run_until`, and await it"
            );
        }
    }
}
