//! Runs a handler as a tokio task, so that it delays neither other handlers nor any renewal (CJ-28).
//!
//! The task holds the job's slot until the handler has really ended.

use std::{
    panic::resume_unwind,
    pin::{Pin, pin},
    sync::{Arc, PoisonError, Weak},
};

use tracing::Instrument as _;

use super::{
    attempt::{Attempt, HandlerTask},
    error::JobError,
};
use crate::BoxFuture;

impl Attempt {
    /// Spawns the handler, and returns its result or resumes its panic. Dropping this aborts the task.
    pub(super) async fn run_as_task(
        self: Arc<Self>,
        handler: BoxFuture<'static, Result<(), JobError>>,
    ) -> Result<(), JobError> {
        let job = Arc::clone(&self);
        let slot = self.slot.get().and_then(Weak::upgrade);
        let running = async move {
            // The handler is dropped before its slot.
            let _slot = slot;
            let mut handler = handler;
            // `during` returns `None` instead of polling the handler once the claim has ended. After the process was
            // suspended, this task may run before the worker has noticed that.
            let result = job.lease.during(pin!(job.drive(Pin::new(&mut handler)))).await;
            result.unwrap_or_else(|| Err(JobError::release()))
        };

        let mut guard = AbortOnDrop {
            job: &self,
            task: None,
        };
        let result = guard.task.insert(tokio::spawn(running.in_current_span())).await;
        // The task has ended, so the guard has nothing to abort.
        guard.task = None;

        result.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Err(JobError::release()),
        })
    }

    /// Returns the handler's task if it was aborted. It still runs until its next await.
    pub(super) fn take_aborted_task(&self) -> Option<HandlerTask> {
        self.aborted_task
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }
}

/// Aborts an unfinished task, and leaves its handle in the attempt, so that the worker can wait for its end.
struct AbortOnDrop<'a> {
    job: &'a Attempt,
    task: Option<HandlerTask>,
}

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            *self
                .job
                .aborted_task
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(task);
        }
    }
}
