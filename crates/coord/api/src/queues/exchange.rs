//! The exchange: one commit that acknowledges a dispatcher's finished jobs, and claims new ones (CQ-18 to CQ-20).
//!
//! An [`Exchange`] has a [`ClaimRequest`] for each queue. An engine reads that queue's first ready jobs, and the request's
//! methods narrow them down, in this order:
//!
//! 1. `count_with_ahead` limits the jobs to read.
//! 2. `limit_for_ready` leaves out the jobs that must not be claimed ahead.
//! 3. `select` stops at the first job with too low a priority, or at a [`RiskyJob`] that the [`Admission`] names.

use super::{
    claim_end::Crash,
    isolation::{Admission, RiskyJob},
};
use crate::{Claim, Claimed, Gate, Job, LocalName, Name, is_suspect};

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
    pub fn limit_for_ready<'j>(&self, ready: impl Iterator<Item = &'j Job>) -> usize {
        let is_plain_first_attempt = |job: &&Job| {
            let is_first_of_several =
                job.attempts == 0 && job.claim_expires_at.is_none() && job.options.max_attempts > 1;
            let has_key = job.tenant.is_some() || job.serial_key.is_some() || job.unique_key.is_some();
            is_first_of_several && !has_key && job.expires_at.is_none()
        };
        ready.take_while(is_plain_first_attempt).count().max(self.count)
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
