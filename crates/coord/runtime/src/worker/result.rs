//! The value that a handler returns. It is saved as a step, with which the done job is kept, and goes to the job's parent
//! and its journal.

use std::sync::{PoisonError, atomic::Ordering::Relaxed};

use serde::Serialize;

use super::{
    attempt::{Attempt, EncodedResult},
    error::JobError,
};
use crate::{
    ErrorRecord, FailedAttempt, MAX_STEP_BYTES, Name, Payload, RESULT_STEP, StepAction, to_exact_json,
};

impl Attempt {
    /// Keeps a typed handler's value in memory until its middleware has succeeded too.
    pub(super) fn hold_result(&self, result: &impl Serialize) {
        self.set_result(
            to_exact_json(result).map_err(|error| format!("the task's result is not JSON: {error}")),
        );
    }

    /// `null` counts as no result, which saves the writes.
    pub(super) fn set_result(&self, result: EncodedResult) {
        if !result.as_ref().is_ok_and(|json| json.get() == "null") {
            *self.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
        }
    }

    /// Stores the result, unless the run has timed out. Call this once the whole run has succeeded.
    pub(super) async fn store_held_result(&self) -> Result<(), JobError> {
        let result = self.result.lock().unwrap_or_else(PoisonError::into_inner).take();
        match result {
            Some(result) if !self.interruption.has_timed_out.load(Relaxed) => {
                Box::pin(self.store_result(result)).await
            }
            _ => Ok(()),
        }
    }

    /// Stores a result, even if the worker is stopping. If an earlier attempt has saved one, that one stays.
    async fn store_result(&self, result: EncodedResult) -> Result<(), JobError> {
        let handle = &self.handle;
        // A job that the handler's own transaction has acknowledged cannot save another step.
        if !self.transaction.acks_job.load(Relaxed) {
            let save = StepAction::Save(handle.claim.clone(), kept_form(&result));
            self.send_step_call(self.step_call(&Name::trusted(RESULT_STEP), save))
                .await?;
        }

        let Ok(result) = result else { return Ok(()) };
        let report = || {
            handle
                .engine
                .report_result(handle.queue(), handle.claim.clone(), result.get().to_owned())
        };
        Ok(self.retrying(report).await?)
    }
}

/// A result that cannot be kept is saved like a failed attempt, with the reason as its message (CJ-63).
fn kept_form(result: &EncodedResult) -> Payload {
    let reason = match result {
        Ok(json) if json.get().len() <= MAX_STEP_BYTES => return Payload::new(json.get().to_owned()),
        Ok(_) => "the task's result is larger than 1 MiB",
        Err(reason) => reason,
    };
    let failed = FailedAttempt {
        error: ErrorRecord::encode("Error", reason),
        retry_in: None,
    };
    Payload::new(failed.encode().get().to_owned())
}
