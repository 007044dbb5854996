//! How long a call waits for the branches of a replay that are still on their way to saved steps (CP-17).
//!
//! Each run of a workflow starts its handler from the top, and *replays* the steps that earlier runs have saved. A
//! *call* is the handler's request for one step, and the value that it gets is an *answer*. Answers are numbered by
//! their *order*. A *result* is a saved answer or spawn, and a *branch* is one of the handler's concurrent futures. A
//! saved step that the handler should have asked for, but has not, is *missed*, which suggests that the code has
//! changed.
//!
//! A call continues only when the sequencer gives it a *permit*. If another branch first awaits *other work*, such as a
//! timer, an early permit would make unchanged code look as if it had missed a step. So this module delays the permit.
//!
//! Without other work, nothing waits. The limits exist because that work may never end, as with a heartbeat. A wait
//! only gives a branch time: when it expires, the step is still missed.

use std::time::Duration;

use esker_db_api::internal::Instant;

use super::{
    probes::{Departure, Probe},
    sequencer::Rank,
    unreached::{MissedStep, Unreached},
};

const SHORT_LIMIT: Duration = Duration::from_secs(1);
const MEDIUM_LIMIT: Duration = Duration::from_secs(10);
const LONG_LIMIT: Duration = Duration::from_mins(1);

/// A step that an earlier replay has missed is *awaited*. Up to this many answers before it wait for it.
const HELD_ANSWERS: usize = 10;

/// What the sequencer knows about a handler's work outside of its calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherWork {
    None,
    /// The handler runs in another process, where such work can be neither seen nor ruled out.
    Possible,
    /// The handler awaits a future that is not a call.
    Seen,
}

/// The reason why a permit waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitReason {
    /// An answer may drop a branch on its way to a step that an earlier replay has missed. The nearest answer is
    /// the likeliest to do so, so each result in between halves the limit.
    Awaited {
        answer_order: i64,
        results_between: usize,
    },
    /// The permit would overtake an earlier result that the handler has not asked for yet. The handler might then drop
    /// the branch that is on its way to that result.
    Overtaking,
    /// `patched` must know whether the job has saved steps beyond this point.
    Patch,
    /// A new step shows a change only if no branch reaches the remaining saved steps.
    NewStep,
}

/// The progress of one replay.
#[derive(Debug, Default)]
pub(crate) struct ReplayProgress {
    /// The saved steps that the handler has not asked for yet.
    pub(crate) unreached: Unreached,
    /// `None` unless the handler is a workflow.
    pub(crate) on_change: Option<OnChange>,
    /// True if the job has a warning about a change.
    pub(crate) has_warning: bool,
    /// Lets only one run of the worker wait for a patch (a named code change) that this code may lack.
    pub(crate) probe: Probe,
    /// The time at which the handler times out, if it has a timeout.
    pub(crate) timeout_at: Option<Instant>,
    /// The start of the current wait. Each permit resets it.
    waiting_since: Option<Instant>,
    /// The reasons whose waits have reached their limits. A run waits for each only once.
    expired: Vec<WaitReason>,
}

impl ReplayProgress {
    /// Returns the time after which to ask again, or `None` if the permit need not wait.
    pub(super) fn delay(&mut self, rank: Rank, work: OtherWork) -> Option<Duration> {
        let reason = self
            .reason_to_wait(rank)
            .filter(|reason| !self.expired.contains(reason))?;
        let mut limit = self.limit(reason, work)?;

        let since = *self.waiting_since.get_or_insert_with(Instant::now);

        // Leave half of the remaining time to the handler's own work.
        if let Some(timeout_at) = self.timeout_at {
            limit = limit.min(timeout_at.saturating_duration_since(since) / 2);
        }
        if let WaitReason::Awaited { results_between, .. } = reason {
            limit /= 1 << results_between;
        }

        let waited = since.elapsed();
        let left = limit.checked_sub(waited);
        if left.is_none() {
            self.expire(reason);
        }

        // The end of other work wakes nobody, so the sequencer polls, with pauses that double.
        left.map(|left| waited.min(left).max(Duration::from_millis(1)))
    }

    /// Records that a wait has reached its limit, so that the run does not repeat it.
    fn expire(&mut self, reason: WaitReason) {
        match reason {
            // Each patch gets its own wait.
            WaitReason::Patch => {}
            // The branch has had the longest wait, so the later calls need not wait for it again.
            WaitReason::Awaited {
                results_between: 0, ..
            } => self
                .expired
                .extend([reason, WaitReason::Overtaking, WaitReason::NewStep]),
            _ => self.expired.push(reason),
        }
    }

    /// Returns `None` if the run may wait, which keeps a slot of the worker busy. Otherwise returns why it must end.
    pub(super) fn ask_to_wait(&mut self) -> Option<Departure> {
        self.probe.ask_to_wait(self.missed_step()?)
    }

    /// Notes that a call gets its permit.
    pub(super) fn note_permit(&mut self, rank: Rank, work: OtherWork) {
        self.waiting_since = None;

        // An answer during other work may end a race and drop a branch, so the handler may skip results from here on.
        if work == OtherWork::Seen && matches!(rank, Rank::Recorded(_)) {
            self.unreached.needs_all_results = false;
        }
    }

    /// Returns the first saved step that a workflow should have reached by now.
    pub(crate) fn missed_step(&self) -> Option<MissedStep> {
        let mut missed = self.unreached.missed_step(self.on_change? == OnChange::Fail)?;
        missed.may_be_dropped &= !self.is_change_known();
        Some(missed)
    }

    /// True if another report of a change would have no effect.
    fn is_change_known(&self) -> bool {
        self.has_warning && self.on_change == Some(OnChange::Warn) && !self.unreached.has_unknown_patch()
    }

    /// Returns why a permit of this rank should wait, if there is a reason.
    fn reason_to_wait(&self, rank: Rank) -> Option<WaitReason> {
        let unreached = &self.unreached;
        let overtakes = unreached
            .first_result_order()
            .is_some_and(|first| Rank::Recorded(first) < rank);
        match rank {
            Rank::Patch => unreached.first_order().map(|_| WaitReason::Patch),
            Rank::NewStep => self.missed_step().map(|_| WaitReason::NewStep),
            _ if overtakes => self.on_change.map(|_| WaitReason::Overtaking),
            // The order 0 is not a numbered answer: it marks errors, patches and steps of earlier releases.
            Rank::Recorded(answer_order @ 1..) => {
                let results_between = unreached
                    .results_before_awaited(answer_order)?
                    .take(HELD_ANSWERS)
                    .count();
                (results_between < HELD_ANSWERS).then_some(WaitReason::Awaited {
                    answer_order,
                    results_between,
                })
            }
            _ => None,
        }
    }

    /// Returns the longest wait, or `None` for no wait. The limit is longest where a wrong decision reports a change.
    fn limit(&self, reason: WaitReason, work: OtherWork) -> Option<Duration> {
        // The limits for `OtherWork::Possible` and for `OtherWork::Seen`. Work that is only possible gets less time.
        let (if_possible, if_seen) = match reason {
            WaitReason::Patch => (Some(SHORT_LIMIT), MEDIUM_LIMIT),
            WaitReason::NewStep if self.is_change_known() => (Some(SHORT_LIMIT), SHORT_LIMIT),
            _ if self.is_change_known() => return None,
            WaitReason::Overtaking if self.on_change == Some(OnChange::Warn) => (None, MEDIUM_LIMIT),
            WaitReason::NewStep | WaitReason::Overtaking => (Some(MEDIUM_LIMIT), LONG_LIMIT),
            WaitReason::Awaited { .. } => (None, LONG_LIMIT),
        };

        match work {
            OtherWork::None => None,
            OtherWork::Possible => if_possible,
            OtherWork::Seen => Some(if_seen),
        }
    }
}

/// The reaction of a workflow whose replay does not match its saved steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnChange {
    /// Saves a warning, and continues.
    Warn,
    /// Makes the job dead. Such a workflow is called *strict*.
    Fail,
}
