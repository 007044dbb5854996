//! The result of a poll, which reads whether a queue has work, and claims nothing (CQ-18 to CQ-20).

use crate::NextTime;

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
