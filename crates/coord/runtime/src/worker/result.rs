//! The value that a handler returns. It goes to the job's parent, its journal, and a done job that is kept.
//!
//! A *parent* is a job that has spawned this one. A *journal* is an optional stream of a queue's changes. A done job is
//! *kept* if its queue has `keep_done_s`, and its result is then saved as a *step*: a named value stored with the job.
//!
//! The *handler* is the application's function for a job, and an `Attempt` is one run of it. The attempt's *claim* is
//! the worker's exclusive hold on the job. To *acknowledge* a job is to mark it as done.

use std::sync::{PoisonError, atomic::Ordering::Relaxed};

use serde::Serialize;
use serde_json::value::to_raw_value;

use super::{
    attempt::{Attempt, EncodedResult},
    error::JobError,
};
use crate::{Name, RESULT_STEP, StepAction, encode, workflows::calls::lasting};

/// Stores a job's result, even if the worker is stopping. If an earlier attempt has saved a result, that one stays.
///
/// A result that could not be encoded fails the job only if the job is kept or has a parent (WORK-16).
pub async fn store_result(job: &Attempt, result: EncodedResult) -> Result<(), JobError> {
    let handle = &job.handle;
    let is_kept = job.queue_settings().await?.keep_done_s.is_some();
    let result = match result {
        Ok(result) => result,
        Err(reason) if is_kept || has_parent(job).await? => return Err(JobError::fail(reason)),
        Err(_) => return Ok(()),
    };

    // A job that the handler's own transaction has acknowledged cannot save another step.
    if is_kept && !job.in_transaction.load(Relaxed) {
        // `lasting` makes an encoding error permanent, because a retry would fail too.
        let save = StepAction::Save(handle.claim.clone(), encode(&result).map_err(lasting)?);
        // `act` sends the request to the store, with retries, and fails if the claim was lost.
        job.act(job.step_call(&Name::trusted(RESULT_STEP), save)).await?;
    }

    // Pass the result to the journal and the parent, if the job has them.
    let report = || {
        handle
            .engine
            .report_result(handle.queue(), handle.claim.clone(), result.get().to_owned())
    };
    Ok(job.retrying(report).await?)
}

impl Attempt {
    /// Keeps a typed handler's value in memory until its middleware has succeeded too. `()` and other values that
    /// encode as `null` are dropped, which saves a write.
    pub(super) fn hold_result(&self, result: &impl Serialize) {
        let encoded = match to_raw_value(result) {
            Ok(json) if json.get() == "null" => return,
            encoded => encoded.map_err(|error| format!("the task's result is not JSON: {error}")),
        };
        *self.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(encoded);
    }

    /// Stores the value from `hold_result`, unless the run has timed out. Call this once the whole run has succeeded.
    pub(super) async fn store_held_result(&self) -> Result<(), JobError> {
        let result = self.result.lock().unwrap_or_else(PoisonError::into_inner).take();
        match result {
            Some(result) if !self.has_timed_out.load(Relaxed) => Box::pin(store_result(self, result)).await,
            _ => Ok(()),
        }
    }
}

/// Asks the store whether the job has a parent. `retrying` repeats the request after transient errors.
async fn has_parent(job: &Attempt) -> Result<bool, JobError> {
    let read = || job.handle.engine.job_details(job.queue.clone(), job.id);
    let details = job.retrying(read).await?;
    Ok(details.is_some_and(|details| details.facts.parent.is_some()))
}
