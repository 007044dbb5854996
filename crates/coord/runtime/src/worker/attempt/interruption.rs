//! Ends a handler whose claim is still valid.
//!
//! `set_timeout`, `fall_asleep` and `abort` only record a reason. `interrupted` reports it, and the worker acts on it.

use std::{
    future::pending,
    pin::pin,
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use esker_db_api::{Instant, sleep};
use futures_util::future::select;
use tokio::sync::Notify;

use super::Attempt;
use crate::{JobError, Name, StepAction, StepCall};

/// The reason to end a handler whose claim is valid.
pub(in crate::worker) enum Interruption {
    /// The handler has exceeded its timeout.
    Timeout,
    /// The job is suspended. The worker sends this request to the store.
    Sleep(Box<StepCall>),
    /// The run ends with this error.
    Abort(JobError),
}

/// The recorded reasons to end a handler.
#[derive(Default)]
pub(in crate::worker) struct InterruptionState {
    timeout_at: Mutex<Option<Instant>>,
    /// Set when the job is to sleep.
    pub(in crate::worker) sleep_request: OnceLock<Box<StepCall>>,
    /// An error that ends the run without reaching the handler.
    abort_error: Mutex<Option<JobError>>,
    /// Wakes `interrupted` after a change to one of the fields above.
    changed: Notify,
    pub(in crate::worker) has_timed_out: AtomicBool,
}

impl Attempt {
    /// Asks the worker to end the handler at this time. This replaces an earlier timeout.
    pub(super) fn set_timeout_at(&self, timeout_at: Option<Instant>) {
        *self
            .interruption
            .timeout_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = timeout_at;
        self.sequencer
            .with_progress(|state| state.timeout_at = timeout_at);
        self.interruption.changed.notify_one();
    }

    /// Asks the worker to drop the handler, and to let the job sleep until one of `steps` has a result.
    /// `drops_other_work` is true if the handler still has work in progress outside of steps.
    pub(crate) fn fall_asleep(&self, mut steps: Vec<Name>, drops_other_work: bool) {
        let last = steps.pop().expect("the job waits for something");
        if drops_other_work {
            tracing::warn!(
                queue = %self.queue,
                job = self.id,
                step = last.as_str(),
                "a job was suspended beside work outside of steps, which was dropped; wrap that work in a step"
            );
        }

        // A request names one step, and lists the other awaited steps separately.
        let mut call = self.step_call(&last, StepAction::Sleep(self.handle.claim.clone()));
        call.also_awaited = steps;

        self.interruption.sleep_request.get_or_init(|| Box::new(call));
        self.interruption.changed.notify_one();
    }

    /// Asks the worker to drop the handler, and to store this error.
    pub(crate) fn abort(&self, error: JobError) {
        *self
            .interruption
            .abort_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(error);
        self.interruption.changed.notify_one();
    }

    /// Resolves when the handler must end.
    pub(in crate::worker) async fn interrupted(&self) -> Interruption {
        loop {
            let abort_error = self
                .interruption
                .abort_error
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            if let Some(error) = abort_error {
                return Interruption::Abort(error);
            }
            if let Some(call) = self.interruption.sleep_request.get() {
                return Interruption::Sleep(call.clone());
            }

            let at = *self
                .interruption
                .timeout_at
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let left = at.map(|at| at.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                self.interruption.has_timed_out.store(true, Relaxed);
                return Interruption::Timeout;
            }

            let timeout = async {
                match left {
                    Some(left) => sleep(left).await,
                    None => pending().await,
                }
            };
            select(pin!(self.interruption.changed.notified()), pin!(timeout)).await;
        }
    }
}
