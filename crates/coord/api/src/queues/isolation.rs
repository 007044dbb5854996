//! The rules by which workers *isolate* a job that may have killed its worker (CJ-21).
//!
//! Such a job also costs the jobs beside it an attempt.
//!
//! - A crash shows as an expired claim, or as a [`Crash`] that is stored with the job.
//! - A job whose last attempt follows a crash of its worker is a *suspect*, and runs alone.
//! - Any other last attempt must not run beside a suspect.
//!
//! Both kinds of last attempt are *risky*. A claim takes jobs in order, and its [`Admission`] says at which risky job it
//! stops, so that the dispatcher can wait until that job may run.

use std::time::Duration;

use esker_db_api::LONGEST_SLEEP;

use super::claim_end::Crash;
use crate::{DeathCheck, Job, death_reason, last_error};

/// The jobs that a claim may take. A suspect is a last attempt that follows an expired claim or a
/// stored [`Crash::Worker`] (CJ-21).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Any job.
    All,
    /// The claim takes the first suspect and then ends.
    UpToSuspect,
    /// The claim ends before the first suspect.
    NoSuspects,
    /// The claim ends before the first last attempt.
    NoLastAttempts,
}

impl Admission {
    /// True if the claim's worker runs suspects alone.
    pub fn isolates(self) -> bool {
        self != Self::All
    }
}

/// Returns whether a job gets its last attempt back instead of becoming dead (CJ-47).
///
/// That applies if the attempt's claim has expired, and the job did not run alone, so that another job may have caused
/// the crash. `crash` is the job's stored crash. Claiming a suspect stores [`Crash::Worker`], so that value shows that
/// the job has run alone. A job with only one attempt is never spared.
pub fn is_spared(job: &Job, crash: Option<Crash>, now: i64) -> bool {
    death_reason(job, now, DeathCheck::AtClaim) == Some(last_error::MAX_ATTEMPTS)
        && job.options.max_attempts > 1
        && crash != Some(Crash::Worker)
}

/// The job at which its [`Admission`] has ended a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RiskyJob {
    /// True if it must run alone. Otherwise it is a last attempt that must not run beside such a job.
    pub is_suspect: bool,
    /// True if it is the last of the claimed jobs.
    pub is_claimed: bool,
    /// Its visibility timeout, which bounds its wait for other workers.
    pub visibility_timeout_s: i64,
}

impl RiskyJob {
    /// The longest time for which this job waits for other handlers to end. The wait needs a limit, because one of
    /// those handlers may itself wait for this job.
    pub fn longest_wait(self) -> Duration {
        Duration::from_secs(self.visibility_timeout_s.unsigned_abs()).min(LONGEST_SLEEP)
    }
}
