//! Keeps a job that may kill its process apart from the last attempts of all other workers in it (CJ-21).

use std::{pin::pin, time::Duration};

use esker_db_api::sleep;
use futures_util::{FutureExt as _, select_biased};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{JobError, run::Pace};
use crate::Job;

const ALL: u32 = 1 << 28;

/// A last attempt takes one permit, and a suspect takes all.
static LAST_ATTEMPTS: Semaphore = Semaphore::const_new(ALL as usize);

/// Waits until a job may start. A handler may itself wait for that job, so the wait ends after the job's visibility timeout.
pub(super) async fn enter(job: &Job, pace: Pace<'_>) -> Result<Option<SemaphorePermit<'static>>, JobError> {
    if !pace.isolates || job.attempts < job.options.max_attempts {
        return Ok(None);
    }
    let permits = if pace.alone.is_some() { ALL } else { 1 };
    if let Ok(permit) = LAST_ATTEMPTS.try_acquire_many(permits) {
        return Ok(Some(permit));
    }
    let longest = Duration::from_secs(job.options.visibility_timeout_s.unsigned_abs());
    select_biased! {
        () = pin!(pace.stopping.cancelled().fuse()) => Err(JobError::release()),
        permit = pin!(LAST_ATTEMPTS.acquire_many(permits).fuse()) => Ok(permit.ok()),
        () = pin!(sleep(longest).fuse()) => Ok(None),
    }
}
