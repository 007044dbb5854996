//! A job that does not fit its worker's code waits for another worker (WORK-27), for example during a deploy.
//!
//! The worker *declines*, or *refuses*, the job: it gives the job back with a delay, without using an attempt. The job
//! is then *offered* to the workers again, until one can run it or the wait ends.
//!
//! The state of the wait is part of the job's last error, so it needs no write of its own. The error has two lines:
//!
//! - `may wait for another worker until END: REASON`, from which operators and all workers read the end of the wait.
//! - `refused from FIRST to LATEST`, from which the dashboard, `esker doctor` and the metrics see its length (CI-21).
//!
//! Times are Unix seconds. A worker *claims* a job to run it, and the time of that claim (`claimed_at`) serves as the
//! current time. `run_at` is the time from which the job can be claimed.
//!
//! A last error can outlive its wait: another worker may run the job and put it to sleep, which moves `run_at` but
//! keeps the error. So a `run_at` long after the recorded times shows that the error is left over from an earlier wait.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{JobError, error::FailureAction};
use crate::{Job, Name, Result, Store};

/// The start of the last error of a declined job.
pub const DECLINED_PREFIX: &str = "may wait for another worker until ";

/// The shortest time between two offers of the job. That time grows as the job waits.
const MIN_DELAY_S: i64 = 2;

/// The longest time between two offers of the job.
pub const MAX_DECLINE_DELAY_S: i64 = 60;

/// The most declined jobs that an engine (SQLite or PostgreSQL) lists for one queue.
pub const MAX_DECLINED: usize = 100;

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
    // same reason. The retries do not wait again. A dead job that is revived (a redrive) does wait, because that resets
    // the attempts.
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
    // `limit_s - left` is the time waited so far. The delay is a quarter of it, so offers become rarer as the wait goes
    // on.
    let delay = (limit_s.saturating_sub(left) / 4).clamp(MIN_DELAY_S, MAX_DECLINE_DELAY_S);
    refusal(job, reason, end, delay.min(left))
}

/// Builds the two-line error that offers a claimed job to the workers again after `delay` seconds. `end` is the end of
/// the wait. Returns `None` if the job is not claimed, or if a time is out of range.
pub(crate) fn refusal(job: &Job, reason: &str, end: i64, delay: i64) -> Option<JobError> {
    let now = job.claimed_at?;
    // Keep the time of the first refusal if this one continues the same wait.
    let first = job
        .last_error
        .as_deref()
        .and_then(parse_refusals)
        .filter(|(_, latest)| is_next_offer(job.run_at, *latest))
        .map_or(now, |(first, _)| first);

    let [until, first, latest] = [end, first, now].map(|time| Timestamp::from_second(time).ok());
    Some(JobError::new(
        format!(
            "{DECLINED_PREFIX}{}: {reason}\nrefused from {} to {}",
            until?, first?, latest?
        ),
        FailureAction::Decline(delay),
    ))
}

/// A scheduled job whose last error is that of a refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclinedJob {
    /// Its queue.
    pub queue: String,
    /// Its id.
    pub id: i64,
    /// The time at which it is ready again.
    pub run_at: i64,
    /// Its last error.
    pub last_error: String,
    /// The store's time.
    pub now: i64,
}

/// The wait of a job for another worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerWait {
    /// The job's id.
    pub job: i64,
    /// The seconds since its first refusal.
    pub waited_s: i64,
    /// Why the latest worker could not run it.
    pub reason: String,
}

/// Returns the longest wait in each of these queues that has one (CI-21).
pub async fn worker_waits(store: &Store, queues: Vec<Name>) -> Result<BTreeMap<String, WorkerWait>> {
    let mut waits: BTreeMap<String, WorkerWait> = BTreeMap::new();
    for job in store.0.declined_jobs(queues).await? {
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

impl DeclinedJob {
    /// Returns the job's current wait, or `None` if its last error is left over from an earlier one.
    fn wait(&self) -> Option<WorkerWait> {
        let (first, latest) = parse_refusals(&self.last_error)?;
        let (_, reason) = first_line(&self.last_error).split_once(": ")?;
        is_next_offer(self.run_at, latest).then(|| WorkerWait {
            job: self.id,
            waited_s: self.now.saturating_sub(first).max(0),
            reason: reason.to_owned(),
        })
    }
}

/// True if `run_at` is close enough to the latest refusal to have been set by it. Otherwise the job has run and slept
/// since, and has only kept its error. The factor 2 is a margin for the time from the claim to the stored refusal.
fn is_next_offer(run_at: i64, refused_at: i64) -> bool {
    run_at <= refused_at.saturating_add(2 * MAX_DECLINE_DELAY_S)
}

/// Returns the times of the first and the latest refusal, from the error's second line.
fn parse_refusals(last_error: &str) -> Option<(i64, i64)> {
    let times = last_error.strip_prefix(DECLINED_PREFIX)?.lines().nth(1)?;
    let (first, latest) = times.strip_prefix("refused from ")?.split_once(" to ")?;
    Some((parse_time(first)?, parse_time(latest)?))
}

fn parse_time(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_second)
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// Returns the end of the wait that a declined job's last error records.
fn parse_end(last_error: &str) -> Option<i64> {
    let (time, _) = last_error.strip_prefix(DECLINED_PREFIX)?.split_once(": ")?;
    parse_time(time)
}
