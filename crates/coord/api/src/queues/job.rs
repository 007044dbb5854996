//! Jobs as they are stored, and the rules about their expiry (CQ-02, CQ-05).
//!
//! A *sweep* is an explicit call that marks all expired jobs as dead.

use serde::de::DeserializeOwned;

use super::last_error;
use crate::{LocalName, Name, Payload, QueueOptions, Result};

/// The maximum number of jobs that one claim marks as dead for each [reason](death_reason). The next claim
/// continues the work, so no single claim pays for a large backlog.
pub const MAX_EXPIRED_PER_CLAIM: usize = 1000;

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum JobState {
    /// The job is unclaimed. It can be claimed once its `run_at` is reached.
    Pending,
    /// A worker has claimed the job. The claim may have expired.
    Processing,
    /// The job failed permanently or expired.
    Dead,
}

/// A job, live or dead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The job's id. Ids are increasing, and unique within the store.
    pub id: i64,
    /// The name of the job's queue.
    pub queue: Name,
    /// The job's state.
    pub state: JobState,
    /// The bytes for the worker, exactly as they were enqueued.
    pub payload: Payload,
    /// Jobs with a higher priority are claimed first.
    pub priority: i64,
    /// The earliest time at which the job can be claimed, in unix seconds.
    pub run_at: i64,
    /// The number of claims so far, including the current one.
    pub attempts: i64,
    /// The options that apply for the job's lifetime; [`max_attempts`](QueueOptions::max_attempts) is the job's
    /// own.
    pub options: QueueOptions,
    /// The worker that has claimed the job. `None` unless the job is processing.
    pub worker: Option<LocalName>,
    /// When the job was claimed. `None` unless the job is processing.
    pub claimed_at: Option<i64>,
    /// The last second in which the claim is valid. `None` unless the job is processing.
    pub claim_expires_at: Option<i64>,
    /// When the job was enqueued.
    pub created_at: i64,
    /// The first second in which the job can no longer be claimed.
    pub expires_at: Option<i64>,
    /// If a schedule has enqueued the job: the due time for which it did so.
    pub boundary: Option<i64>,
    /// The last error that a worker reported, or the [reason](super::last_error) why the job is dead.
    pub last_error: Option<String>,
    /// When the job became dead.
    pub died_at: Option<i64>,
    /// The job's trace context, as a W3C Trace Context `traceparent`. A dead job has none.
    pub trace_context: Option<String>,
    /// The customer that the job belongs to (CQ-16).
    pub tenant: Option<String>,
    /// The key with whose other jobs this one runs in order (CJ-12).
    pub serial_key: Option<String>,
    /// The unique key that the job was enqueued with, even if it has given the key up.
    pub unique_key: Option<String>,
}

impl Job {
    /// Decodes the payload as JSON.
    pub fn payload_as<T: DeserializeOwned>(&self) -> Result<T> {
        self.payload.decode()
    }
}

/// The identity of one claim (CQ-03).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The job's id.
    pub id: i64,
    /// The worker that claimed the job.
    pub worker: LocalName,
    /// A number that is unique among the job's claims, even those by the same worker.
    pub token: i64,
}

/// A job immediately after it was claimed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimed {
    /// The job, which is processing.
    pub job: Job,
    /// The token of the claim.
    pub token: i64,
}

/// Returns the `last_error` for a job that has run out of attempts: the error that the worker just reported,
/// otherwise an earlier one, otherwise [`last_error::MAX_ATTEMPTS`] (CQ-05).
pub fn last_attempt_error(given: Option<String>, before: Option<String>) -> String {
    given
        .or(before)
        .unwrap_or_else(|| last_error::MAX_ATTEMPTS.to_owned())
}

/// The occasion on which a job may be found dead (CQ-06).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeathCheck {
    /// A claim checks at most [`MAX_EXPIRED_PER_CLAIM`] jobs for each reason, and skips jobs held by another worker.
    AtClaim,
    /// A sweep checks all jobs, and also takes expired jobs away from their workers.
    AtSweep,
}

/// Returns why a live job must become dead at `now`, or `None` if it stays live. The reason is
/// [`last_error::EXPIRED`] or [`last_error::MAX_ATTEMPTS`]; for the latter, [`last_attempt_error`] provides the
/// message.
pub fn death_reason(job: &Job, now: i64, check: DeathCheck) -> Option<&'static str> {
    let claim_expired = is_claim_expired(job, now);
    if job.expires_at.is_some_and(|expires| expires <= now)
        && (check == DeathCheck::AtSweep || job.worker.is_none() || claim_expired)
    {
        return Some(last_error::EXPIRED);
    }
    (claim_expired && job.attempts >= job.options.max_attempts).then_some(last_error::MAX_ATTEMPTS)
}

/// Returns `true` if the job's claim has expired: its deadline is before `now` (CQ-02).
pub fn is_claim_expired(job: &Job, now: i64) -> bool {
    job.state == JobState::Processing && job.claim_expires_at.is_some_and(|deadline| deadline < now)
}

/// Returns `true` if this live job can be claimed at `now` (CQ-02).
pub fn is_claimable(job: &Job, now: i64) -> bool {
    let open = match job.state {
        JobState::Pending => job.run_at <= now,
        JobState::Processing => is_claim_expired(job, now),
        JobState::Dead => false,
    };
    open && job.attempts < job.options.max_attempts && job.expires_at.is_none_or(|expires| expires > now)
}

/// Returns `true` if this claimable job may have killed its worker, and its next attempt is the last. A claimable job
/// that is still processing has an expired claim, which counts as a crash. Workers run such an attempt alone, so that
/// another crash does not use up the last attempts of other jobs (CJ-21).
///
/// Workers do the same after a crash that was stored before the claim expired. A [`Job`] does not show such a crash, so
/// this function returns `false` for it.
pub fn is_suspect(job: &Job) -> bool {
    job.state == JobState::Processing && job.attempts + 1 >= job.options.max_attempts
}

/// The key by which claims sort jobs (CQ-02): priority descending, then `run_at`, then id.
pub fn claim_sort_key(job: &Job) -> (std::cmp::Reverse<i64>, i64, i64) {
    (std::cmp::Reverse(job.priority), job.run_at, job.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> Job {
        Job {
            id: 1,
            queue: Name::new("q").unwrap(),
            state: JobState::Pending,
            payload: Payload::default(),
            priority: 0,
            run_at: 100,
            attempts: 0,
            options: QueueOptions::default(),
            worker: None,
            claimed_at: None,
            claim_expires_at: None,
            created_at: 50,
            expires_at: None,
            boundary: None,
            last_error: None,
            died_at: None,
            trace_context: None,
            tenant: None,
            serial_key: None,
            unique_key: None,
        }
    }

    fn claimed(until: i64, attempts: i64) -> Job {
        Job {
            state: JobState::Processing,
            worker: Some(LocalName::new("w").unwrap()),
            claim_expires_at: Some(until),
            attempts,
            ..job()
        }
    }

    #[test]
    fn cq_02_a_claimable_job_is_ready_has_attempts_left_and_has_not_expired() {
        assert!(!is_claimable(&job(), 99) && is_claimable(&job(), 100));
        // The claim is valid in its last second.
        assert!(!is_claimable(&claimed(200, 1), 200) && is_claimable(&claimed(200, 1), 201));
        assert!(!is_claimable(&claimed(200, 3), 201));
        let expiring = Job {
            expires_at: Some(150),
            ..job()
        };
        assert!(is_claimable(&expiring, 149) && !is_claimable(&expiring, 150));
        let dead = Job {
            state: JobState::Dead,
            ..job()
        };
        assert!(!is_claimable(&dead, 200));
    }

    #[test]
    fn cq_05_the_expiry_comes_before_the_lack_of_attempts() {
        let spent = claimed(200, 3);
        assert_eq!(death_reason(&spent, 200, DeathCheck::AtClaim), None);
        assert_eq!(
            death_reason(&spent, 201, DeathCheck::AtClaim),
            Some(last_error::MAX_ATTEMPTS)
        );
        let both = Job {
            expires_at: Some(150),
            ..spent
        };
        assert_eq!(
            death_reason(&both, 201, DeathCheck::AtClaim),
            Some(last_error::EXPIRED)
        );
    }

    #[test]
    fn cq_06_a_sweep_takes_expired_jobs_from_their_holders_and_a_claim_does_not() {
        let held = Job {
            expires_at: Some(150),
            ..claimed(200, 1)
        };
        assert_eq!(death_reason(&held, 160, DeathCheck::AtClaim), None);
        assert_eq!(
            death_reason(&held, 160, DeathCheck::AtSweep),
            Some(last_error::EXPIRED)
        );
        assert_eq!(death_reason(&held, 149, DeathCheck::AtSweep), None);
    }

    #[test]
    fn cq_05_a_job_without_attempts_keeps_its_last_error() {
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(last_attempt_error(text("now"), text("before")), "now");
        assert_eq!(last_attempt_error(None, text("before")), "before");
        assert_eq!(last_attempt_error(None, None), last_error::MAX_ATTEMPTS);
    }

    #[test]
    fn cq_02_the_order_is_priority_then_run_at_then_id() {
        let mut jobs =
            [(0, 5, 1), (1, 9, 2), (1, 9, 3), (1, 8, 4), (-1, 0, 5)].map(|(priority, run_at, id)| Job {
                id,
                priority,
                run_at,
                ..job()
            });
        jobs.sort_by_key(claim_sort_key);
        assert_eq!(jobs.map(|job| job.id), [4, 2, 3, 1, 5]);
    }
}
