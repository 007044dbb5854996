//! A job that does not fit its worker's code waits for another worker (WORK-27), for example during a deploy.
//!
//! The worker *declines*, or *refuses*, the job: it gives the job back with a delay, without using an attempt. The job
//! is then *offered* to the workers again, until one can run it or the wait ends.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::error::{FailureAction, JobError};
use crate::{Job, MAX_DECLINE_DELAY_S, Name, Result, Store, WorkerWait, first_line, parse_end, refusal_text};

/// The shortest time between two offers of the job. That time grows as the job waits.
const MIN_DELAY_S: i64 = 2;

/// If `run_at` is more than this long after the recorded end of a wait, that record is left over, and the job may begin
/// a new wait.
const STALE_AFTER_S: i64 = 300;

/// Returns the error that gives a claimed job back. `error` says why this worker cannot run the job.
///
/// Returns `None` if the job has already waited for `limit_s` seconds. `error` then fails the attempt as usual.
pub fn decline(job: &Job, error: &str, limit_s: i64) -> Option<JobError> {
    let now = job.claimed_at?;
    let reason = first_line(error);
    let previous = first_line(job.last_error.as_deref().unwrap_or_default());

    // If the last error is this reason without `DECLINED_PREFIX`, the wait is over and an attempt has failed for the
    // same reason. The retries do not wait again. A redriven job does wait, because a redrive resets the attempts.
    if job.attempts > 1 && previous == reason {
        return None;
    }

    // Continue the wait that the last error records, or else begin one.
    let stored_end = parse_end(previous).filter(|end| job.run_at <= end + STALE_AFTER_S);
    let end = stored_end.unwrap_or(now.saturating_add(limit_s).min(Timestamp::MAX.as_second()));
    if now >= end {
        return None;
    }

    let until = Timestamp::from_second(end).ok()?;
    if stored_end.is_none() {
        tracing::warn!(
            queue = job.queue.as_str(),
            job = job.id,
            %until,
            reason,
            "this worker cannot run a job, which waits for another worker"
        );
    }

    let left = end - now;
    // Offers become rarer as the wait goes on.
    let waited = limit_s.saturating_sub(left);
    let delay = (waited / 4).clamp(MIN_DELAY_S, MAX_DECLINE_DELAY_S);
    refusal(job, reason, end, delay.min(left))
}

/// Builds the error that offers a claimed job to the workers again after `delay` seconds. `end` is the end of
/// the wait. Returns `None` if the job is not claimed, or if a time is out of range.
pub(crate) fn refusal(job: &Job, reason: &str, end: i64, delay: i64) -> Option<JobError> {
    let error = refusal_text(job, reason, end)?;
    Some(JobError::new(error, FailureAction::Decline(delay)))
}

/// Returns the longest wait in each of these queues that has one (CI-21).
pub async fn worker_waits(store: &Store, queues: Vec<Name>) -> Result<BTreeMap<String, WorkerWait>> {
    let mut waits: BTreeMap<String, WorkerWait> = BTreeMap::new();
    for job in store.engine.declined_jobs(queues).await? {
        if let Some(wait) = job.wait()
            && waits
                .get(&job.queue)
                .is_none_or(|longest| wait.waited_s > longest.waited_s)
        {
            waits.insert(job.queue, wait);
        }
    }
    Ok(waits)
}
