//! The stored form of a job's wait for another worker (WORK-27).
//!
//! The state of the wait is part of the job's last error, so it needs no write of its own. The error has two lines:
//!
//! - `may wait for another worker until END: REASON`, from which operators and all workers read the end of the wait.
//! - `refused from FIRST to LATEST`, from which the dashboard, `esker doctor` and the metrics see its length (CI-21).
//!
//! The time of the job's claim (`claimed_at`) serves as the current time.
//!
//! A last error can outlive its wait: another worker may run the job and put it to sleep, which moves `run_at` but
//! keeps the error. So a `run_at` long after the recorded times shows that the error is left over from an earlier wait.

use jiff::Timestamp;

use crate::Job;

/// The start of the last error of a declined job.
pub const DECLINED_PREFIX: &str = "may wait for another worker until ";

/// The longest time between two offers of the job.
pub const MAX_DECLINE_DELAY_S: i64 = 60;

/// The most declined jobs that an engine lists for one queue.
pub const MAX_DECLINED: usize = 100;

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
pub struct WorkerWait {
    /// The job's id.
    pub job: i64,
    /// The seconds since its first refusal.
    pub waited_s: i64,
    /// Why the latest worker could not run it.
    pub reason: String,
}

impl DeclinedJob {
    /// Returns the job's current wait, or `None` if its last error is left over from an earlier one.
    pub fn wait(&self) -> Option<WorkerWait> {
        let (first, latest) = parse_refusals(&self.last_error)?;
        let (_, reason) = first_line(&self.last_error).split_once(": ")?;
        is_next_offer(self.run_at, latest).then(|| WorkerWait {
            job: self.id,
            waited_s: self.now.saturating_sub(first).max(0),
            reason: reason.to_owned(),
        })
    }
}

/// Returns the last error of a claimed job that is refused now, in a wait that lasts until `end`.
pub fn refusal_text(job: &Job, reason: &str, end: i64) -> Option<String> {
    let now = job.claimed_at?;
    // Keep the time of the first refusal if this one continues the same wait.
    let first = job
        .last_error
        .as_deref()
        .and_then(parse_refusals)
        .filter(|(_, latest)| is_next_offer(job.run_at, *latest))
        .map_or(now, |(first, _)| first);

    let [until, first, latest] = [end, first, now].map(|time| Timestamp::from_second(time).ok());
    Some(format!(
        "{DECLINED_PREFIX}{}: {reason}\nrefused from {} to {}",
        until?, first?, latest?
    ))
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

/// The part of a reason that is stored.
pub fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// Returns the end of the wait that a declined job's last error records.
pub fn parse_end(last_error: &str) -> Option<i64> {
    let (time, _) = last_error.strip_prefix(DECLINED_PREFIX)?.split_once(": ")?;
    parse_time(time)
}
