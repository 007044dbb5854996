//! Ends a handler whose claim is still valid.
//!
//! `set_timeout`, `fall_asleep` and `abort` only record a reason. `interrupted` reports it, and the worker acts on it.

use std::{
    future::pending,
    pin::pin,
    sync::{PoisonError, atomic::Ordering::Relaxed},
};

use esker_db_api::{Instant, sleep};
use futures_util::future::select;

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

impl Attempt {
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

        self.sleep_request.get_or_init(|| Box::new(call));
        self.interruption_changed.notify_one();
    }

    /// Asks the worker to drop the handler, and to store this error.
    pub(crate) fn abort(&self, error: JobError) {
        *self.abort_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
        self.interruption_changed.notify_one();
    }

    /// Resolves when the handler must end.
    pub(in crate::worker) async fn interrupted(&self) -> Interruption {
        loop {
            let abort_error = self
                .abort_error
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            if let Some(error) = abort_error {
                return Interruption::Abort(error);
            }
            if let Some(call) = self.sleep_request.get() {
                return Interruption::Sleep(call.clone());
            }

            let at = *self.timeout_at.lock().unwrap_or_else(PoisonError::into_inner);
            let left = at.map(|at| at.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                self.has_timed_out.store(true, Relaxed);
                return Interruption::Timeout;
            }

            let timeout = async {
                match left {
                    Some(left) => sleep(left).await,
                    None => pending().await,
                }
            };
            select(pin!(self.interruption_changed.notified()), pin!(timeout)).await;
        }
    }
}
