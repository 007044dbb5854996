//! A job that does not fit its worker's code waits for another worker (WORK-27).
//!
//! The end of the wait is part of the job's last error. Operators and all workers read it there, and it
//! costs no statement of its own.

use jiff::Timestamp;

use super::{JobError, error::FailureAction};
use crate::{Job, log_targets};

const PREFIX: &str = "may wait for another worker until ";

/// The bounds of the time between two offers of the job, which grows as the job waits.
const MIN_DELAY_S: i64 = 2;
const MAX_DELAY_S: i64 = 60;

/// A job that is due this long after the end of its wait has run and slept since, so it may wait again.
const STALE_AFTER_S: i64 = 300;

/// Returns the error that gives the job back, or `None` if the job has already waited for `limit_s` seconds.
pub fn decline(job: &Job, error: &str, limit_s: i64) -> Option<JobError> {
    let now = job.claimed_at?;
    let reason = first_line(error);
    let previous = first_line(job.last_error.as_deref().unwrap_or_default());

    // The retries that follow a wait do not wait again. A redrive does, because it resets the attempts.
    if job.attempts > 1 && previous == reason {
        return None;
    }

    let stored_end = parse_end(previous).filter(|end| job.run_at <= end + STALE_AFTER_S);
    let end = stored_end.unwrap_or(now.saturating_add(limit_s).min(Timestamp::MAX.as_second()));
    if now >= end {
        return None;
    }

    let until = Timestamp::from_second(end).ok()?;
    if stored_end.is_none() {
        tracing::warn!(
            target: log_targets::DECLINE,
            queue = job.queue.as_str(),
            job = job.id,
            %until,
            reason,
            "this worker cannot run a job, which waits for another worker"
        );
    }

    let left = end - now;
    let delay = (limit_s.saturating_sub(left) / 4).clamp(MIN_DELAY_S, MAX_DELAY_S);
    Some(JobError::new(
        format!("{PREFIX}{until}: {reason}"),
        FailureAction::Decline(delay.min(left)),
    ))
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

fn parse_end(last_error: &str) -> Option<i64> {
    let (time, _) = last_error.strip_prefix(PREFIX)?.split_once(": ")?;
    time.parse().ok().map(Timestamp::as_second)
}
