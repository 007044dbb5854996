//! What a dispatcher asks of an engine: to poll many queues at once, and to exchange finished jobs for new ones
//! (CQ-18 to CQ-20).
//!
//! A poll claims nothing. An exchange acknowledges and claims in one commit.
//!
//! A job that kills its worker also costs the jobs beside it an attempt, so workers *isolate* such jobs (CJ-21):
//!
//! - A crash shows as an expired claim, or as a `Crash` that is stored with the job.
//! - A job whose last attempt follows a crash of its worker is a *suspect*, and runs alone.
//! - Any other last attempt must not run beside a suspect.
//!
//! Both kinds of last attempt are *risky*. A claim takes jobs in order, and its `Admission` says at which risky job it
//! stops, so that the dispatcher can wait until that job may run.

use std::time::Duration;

use esker_db_api::LONGEST_SLEEP;

use super::claim_end::Crash;
use crate::{Claim, Claimed, Gate, Job, LocalName, Name, NextTime, death_reason, is_suspect, last_error};

/// The most jobs that one look for unused places of tenants returns (CQ-28).
pub const MAX_UNUSED_PLACES: usize = 256;

/// The result of polling a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueuePoll {
    /// A claim would find work now.
    Ready {
        /// An upper bound for the priorities of the ready jobs. It is `i64::MAX` if only a claim can tell them.
        priority: i64,
        /// The time of the store's clock.
        now: i64,
    },
    /// A claim has no work before this time, unless the queue changes. `None` means that nothing is scheduled.
    Idle(Option<NextTime>),
    /// Like `Idle`, but a job could start now if it had a place of its tenant.
    BehindTenant(Option<NextTime>),
}

impl QueuePoll {
    /// Combines the time of the next claim or death with the highest priority of a ready job, if that is known.
    pub fn new(next_work: Option<NextTime>, priority: Option<i64>) -> Self {
        match next_work {
            Some(time) if time.wait.is_zero() => Self::Ready {
                priority: priority.unwrap_or(i64::MAX),
                now: time.at,
            },
            later => Self::Idle(later),
        }
    }

    /// Adds the time from which the first job that waits for its tenant could otherwise start.
    #[must_use]
    pub fn or_behind_tenant(self, from: Option<NextTime>) -> Self {
        match (self, from) {
            (Self::Idle(next), Some(from)) if from.wait.is_zero() => Self::BehindTenant(next),
            (Self::Idle(next), Some(from)) => {
                Self::Idle(next.filter(|next| next.at <= from.at).or(Some(from)))
            }
            _ => self,
        }
    }

    /// Returns when the queue next has a job to claim or to mark as dead (CQ-07).
    pub fn next_work(self) -> Option<NextTime> {
        match self {
            Self::Ready { now, .. } => Some(NextTime::new(now, now)),
            Self::Idle(time) | Self::BehindTenant(time) => time,
        }
    }
}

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
    let is_sweep = false;
    death_reason(job, now, is_sweep) == Some(last_error::MAX_ATTEMPTS)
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

/// A request for the first jobs of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRequest {
    /// The queue.
    pub queue: Name,
    /// The most jobs.
    pub count: usize,
    /// The further jobs that the engine may claim *ahead* of free slots, after `count` others. The expiry of such a
    /// claim costs no attempt, so an engine that cannot record this claims none (CQ-40).
    pub ahead: usize,
    /// Jobs with a lower priority stay, because another queue has more urgent ones.
    pub min_priority: i64,
    /// Which last attempts may be claimed.
    pub admission: Admission,
}

impl ClaimRequest {
    /// The most jobs for this request, with those ahead. A queue with limits or turns gives none ahead (CQ-40).
    pub fn count_with_ahead(&self, gate: &Gate) -> usize {
        if gate.counts_claims() || gate.settings.concurrency.is_some() {
            self.count
        } else {
            self.count.saturating_add(self.ahead)
        }
    }

    /// The most of these ready jobs that may be claimed. A claim goes on ahead only while all of its jobs are plain
    /// first attempts. An expired claim rules that out, so a job that kills its worker gets only one attempt back.
    pub fn claimable<'j>(&self, ready: impl Iterator<Item = &'j Job>) -> usize {
        let is_plain_first_attempt = |job: &&Job| {
            let is_first_of_several =
                job.attempts == 0 && job.claim_expires_at.is_none() && job.options.max_attempts > 1;
            let has_key = job.tenant.is_some() || job.serial_key.is_some() || job.unique_key.is_some();
            is_first_of_several && !has_key && job.expires_at.is_none()
        };
        ready.take_while(is_plain_first_attempt).count().max(self.count)
    }

    /// A request for jobs of any priority.
    pub fn new(queue: Name, count: usize, admission: Admission) -> Self {
        Self {
            queue,
            count,
            ahead: 0,
            min_priority: i64::MIN,
            admission,
        }
    }

    /// Returns how many of the queue's first ready jobs to claim, and the job at which the admission has stopped the
    /// claim. `ready` has the jobs in the order of claiming, each with its stored crash. `isolate` is the queue's
    /// setting, without which no job is a suspect.
    pub fn select<'j>(
        &self,
        ready: impl Iterator<Item = (&'j Job, Option<Crash>)>,
        isolate: bool,
    ) -> (usize, Option<RiskyJob>) {
        let mut count = 0;
        for (job, crash) in ready.take_while(|(job, _)| job.priority >= self.min_priority) {
            // The job is not claimed yet, so `attempts` lacks the coming attempt.
            let is_last_attempt = job.attempts + 1 >= job.options.max_attempts;
            let follows_stored_crash = is_last_attempt && crash == Some(Crash::Worker);
            // The function `is_suspect` covers the other sign of a crash, an expired claim.
            let risky = RiskyJob {
                is_suspect: isolate && (is_suspect(job) || follows_stored_crash),
                is_claimed: self.admission == Admission::UpToSuspect,
                visibility_timeout_s: job.options.visibility_timeout_s,
            };

            let ends_claim = match self.admission {
                Admission::All => false,
                Admission::UpToSuspect | Admission::NoSuspects => risky.is_suspect,
                Admission::NoLastAttempts => is_last_attempt,
            };
            if ends_claim {
                return (count + usize::from(risky.is_claimed), Some(risky));
            }
            count += 1;
        }
        (count, None)
    }
}

/// The answer to a [`ClaimRequest`].
#[derive(Debug, Default)]
pub struct ClaimReply {
    /// The claimed jobs, in order.
    pub jobs: Vec<Claimed>,
    /// The job at which the claim has ended early.
    pub risky: Option<RiskyJob>,
    /// The jobs that the claim has marked as dead (CQ-05), in no order. Their payloads are empty, because
    /// there may be thousands of large ones.
    pub dead: Vec<Job>,
}

impl ClaimReply {
    /// Returns the id of the claimed job that must run alone.
    pub fn claimed_suspect(&self) -> Option<i64> {
        self.risky.filter(|job| job.is_suspect && job.is_claimed)?;
        self.jobs.last().map(|claimed| claimed.job.id)
    }
}

/// Acknowledgements and claims that share a commit. The acknowledgements come first.
#[derive(Debug, Clone)]
pub struct Exchange {
    /// The finished jobs, with their queues.
    pub acks: Vec<(Name, Claim)>,
    /// The new claims.
    pub claims: Vec<ClaimRequest>,
    /// The worker of the new claims.
    pub worker: LocalName,
    /// The random number that is stored with the new claims, and identifies them.
    pub token: i64,
}

impl Exchange {
    /// One claim of up to `count` jobs.
    pub fn claim(queue: Name, worker: LocalName, token: i64, count: usize, admission: Admission) -> Self {
        Self {
            acks: Vec::new(),
            claims: vec![ClaimRequest::new(queue, count, admission)],
            worker,
            token,
        }
    }

    /// A reply in which no claim has got a job.
    pub fn empty_reply(&self) -> ExchangeReply {
        ExchangeReply {
            acked: Vec::new(),
            claims: self.claims.iter().map(|_| ClaimReply::default()).collect(),
        }
    }

    /// The acknowledgements in order, with neighbours of the same queue together.
    pub fn acks_by_queue(&self) -> impl Iterator<Item = (&Name, Vec<Claim>)> {
        self.acks
            .chunk_by(|one, next| one.0 == next.0)
            .map(|acks| (&acks[0].0, acks.iter().map(|(_, claim)| claim.clone()).collect()))
    }
}

/// The answer to an [`Exchange`], in the order of its parts.
#[derive(Debug, Default)]
pub struct ExchangeReply {
    /// Whether each acknowledged claim was valid.
    pub acked: Vec<bool>,
    /// The result of each claim.
    pub claims: Vec<ClaimReply>,
}

impl ExchangeReply {
    /// The answer to [`Exchange::claim`].
    pub fn into_claim(mut self) -> ClaimReply {
        self.claims.pop().unwrap_or_default()
    }
}
