//! The value that a handler returns. It goes to the job's parent, its journal, and a done job that is kept.

use std::sync::{PoisonError, atomic::Ordering::Relaxed};

use serde::Serialize;
use serde_json::value::to_raw_value;

use super::{Attempt, JobError, attempt::EncodedResult};
use crate::{
    Name, StepAction,
    workflows::{calls::lasting, replay_notes::RESULT_STEP, steps::encode},
};

/// Stores a job's result, even if the worker is stopping. The kept result of an earlier attempt stays.
///
/// A result that could not be encoded fails the job only if it has a reader (WORK-16).
pub async fn store_result(job: &Attempt, result: EncodedResult) -> Result<(), JobError> {
    let handle = &job.handle;
    let is_kept = job.queue_settings().await?.keep_done_s.is_some();
    let result = match result {
        Ok(result) => result,
        Err(reason) if is_kept || has_parent(job).await? => return Err(JobError::fail(reason)),
        Err(_) => return Ok(()),
    };

    // A job that its own transaction has acknowledged takes no further step.
    if is_kept && !job.in_transaction.load(Relaxed) {
        let save = StepAction::Save(handle.claim.clone(), encode(&result).map_err(lasting)?);
        job.act(job.step_call(&Name::trusted(RESULT_STEP), save)).await?;
    }

    let report = || {
        handle
            .engine
            .report_result(handle.queue(), handle.claim.clone(), result.get().to_owned())
    };
    Ok(job.retrying(report).await?)
}

impl Attempt {
    /// Holds the value of a typed handler. `()` and other values that are `null` cost no further call.
    pub(super) fn hold_result(&self, result: &impl Serialize) {
        let encoded = match to_raw_value(result) {
            Ok(json) if json.get() == "null" => return,
            encoded => encoded.map_err(|error| format!("the task's result is not JSON: {error}")),
        };
        *self.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(encoded);
    }

    /// Stores that value, once the whole run has succeeded.
    pub(super) async fn store_held_result(&self) -> Result<(), JobError> {
        let result = self.result.lock().unwrap_or_else(PoisonError::into_inner).take();
        match result {
            Some(result) if !self.has_timed_out.load(Relaxed) => Box::pin(store_result(self, result)).await,
            _ => Ok(()),
        }
    }
}

async fn has_parent(job: &Attempt) -> Result<bool, JobError> {
    let read = || job.handle.engine.job_details(job.queue.clone(), job.id);
    let details = job.retrying(read).await?;
    Ok(details.is_some_and(|details| details.facts.parent.is_some()))
}
