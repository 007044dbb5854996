//! Decides how long a replay waits for a slow branch to reach its saved steps (CP-17).
//!
//! A [missed step](MissedStep) suggests that the code has changed.
//!
//! Unchanged code can look the same. In `join!(async { timer.await; a.await }, async { b.await; c.await })`, let the
//! steps `a` and `b` be saved. The handler asks for the new step `c` while the timer still keeps it from asking for
//! `a`. So `c` is delayed until the handler has asked for `a`. The delay has a limit, because a future such as a
//! heartbeat loop never ends. When the limit expires, the step still counts as missed.
//!
//! The sequencer calls [`ReplayProgress::continue_wait`] before each permit. Without [`OtherWork`], no permit is delayed.

use std::time::Duration;

use esker_db_api::Instant;

use super::{
    probes::{Departure, Probe},
    rank::Rank,
    unreached::{MissedStep, Unreached},
};
use crate::{CHANGE_NOTE, Step};

const SHORT_LIMIT: Duration = Duration::from_secs(1);
const MEDIUM_LIMIT: Duration = Duration::from_secs(10);
const LONG_LIMIT: Duration = Duration::from_mins(1);

/// The most values before an awaited step that are delayed for it. See `WaitReason::Awaited`.
const MAX_DELAYED_VALUES: usize = 10;

/// What the sequencer knows about a handler's *other work*: its futures that are not calls, such as a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherWork {
    /// The handler awaits only calls.
    None,
    /// The handler runs in another process, where such work can be neither seen nor ruled out.
    Possible,
    /// The handler runs in another process, which reports that it carries on while a wait is open (WORK-15).
    Reported {
        /// False if that process makes no call before it gets its next answer.
        may_make_call: bool,
    },
    /// The handler awaits a future in this process that is not a call.
    Seen,
}

impl OtherWork {
    fn is_certain(self) -> bool {
        matches!(self, Self::Reported { .. } | Self::Seen)
    }

    /// Returns `true` if the handler may make another call without getting a permit first.
    pub(super) fn may_make_call(self) -> bool {
        match self {
            Self::None => false,
            Self::Reported { may_make_call } => may_make_call,
            Self::Possible | Self::Seen => true,
        }
    }

    /// Returns `true` if suspending the job would drop a future.
    pub(super) fn is_dropped_by_sleep(self) -> bool {
        self == Self::Seen
    }
}

/// The reason why a permit waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitReason {
    /// An earlier replay has missed a step, perhaps because a value dropped the branch on its way to it. This replay
    /// *awaits* that step by delaying the values before it. The nearest value is the likeliest cause, so each result
    /// in between halves the limit.
    Awaited {
        /// The order of the value that is delayed.
        value_order: i64,
        /// The number of results before the awaited step that the handler has yet to ask for.
        results_between: usize,
    },
    /// The permit would overtake an earlier result that the handler has not asked for yet. The handler might then drop
    /// the branch that is on its way to that result.
    Overtaking,
    /// The handler asks whether a patch applies. The remaining saved steps may lie beyond that point, or belong to a
    /// slow branch.
    Patch,
    /// The handler asks for a step that is not saved. That shows a change only if no branch reaches the missed steps.
    NewStep,
}

/// Tracks the saved steps that one replay has not reached, and its waits for them.
#[derive(Debug, Default)]
pub(crate) struct ReplayProgress {
    pub(crate) unreached: Unreached,
    pub(crate) on_change: OnChange,
    pub(crate) has_saved_warning: bool,
    pub(crate) probe: Probe,
    pub(crate) timeout_at: Option<Instant>,
    /// The order of the last step that earlier runs have begun.
    last_saved_order: Option<i64>,
    /// The start of the current wait. Each permit resets it.
    waiting_since: Option<Instant>,
    /// The reasons whose waits have reached their limits. A run waits for each only once.
    expired: Vec<WaitReason>,
}

impl ReplayProgress {
    /// Takes the steps that earlier runs have saved.
    pub(super) fn expect_saved_steps(&mut self, steps: &[Step]) {
        self.last_saved_order = steps.iter().filter_map(|step| step.begin_order).max();
        self.unreached.load(steps);
        self.has_saved_warning = steps.iter().any(|step| step.name == CHANGE_NOTE);
    }

    /// Notes that the handler has asked for a step.
    pub(super) fn note_reached(&mut self, name: &str) {
        self.unreached.reach(name);
        // The worker's other runs may need to know that this code has the step: see `ask_to_wait`.
        self.probe.note_reach(name);
    }

    /// Notes that the handler gets a value. It may win a race, so earlier waits without a value need not be reached.
    pub(super) fn note_returned_value(&mut self, value_order: i64) {
        self.unreached.pass(value_order);
    }

    /// Presumes that the unreached results before the step with this order have lost a race. The handler has skipped
    /// them only if an earlier run began that step.
    pub(super) fn presume_skipped_results_lost(&mut self, begin_order: i64) {
        if self.last_saved_order.is_some_and(|last| begin_order <= last) {
            self.unreached.presume_lost_before(begin_order);
        }
    }

    pub(super) fn has_unreached_step_before(&self, rank: Rank) -> bool {
        self.unreached
            .first_order()
            .is_some_and(|order| Rank::Recorded(order) < rank)
    }

    /// Begins or continues the wait before a permit, and returns its next pause. Returns `None` if the sequencer may
    /// give the permit now.
    pub(super) fn continue_wait(&mut self, rank: Rank, work: OtherWork) -> Option<Duration> {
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

        // The sequencer is not woken when other work ends, so it polls. Each pause equals the time waited so far, which
        // doubles the total.
        left.map(|left| waited.min(left).max(Duration::from_millis(1)))
    }

    /// Records that a wait has reached its limit, so that the run does not repeat it.
    fn expire(&mut self, reason: WaitReason) {
        match reason {
            // Each patch gets its own wait.
            WaitReason::Patch => {}
            // With no result in between, the branch has had the full limit. Later calls need not wait for it again.
            WaitReason::Awaited {
                results_between: 0, ..
            } => self
                .expired
                .extend([reason, WaitReason::Overtaking, WaitReason::NewStep]),
            _ => self.expired.push(reason),
        }
    }

    /// Returns `None` if the run may wait for its missed step. Otherwise the run must put its job back into the queue,
    /// and the `Departure` says why: another run is the probe, or the code is known to lack the patch.
    pub(super) fn ask_to_wait(&mut self) -> Option<Departure> {
        self.probe.ask_to_wait(self.missed_step()?)
    }

    /// Notes that a call gets its permit.
    pub(super) fn note_permit(&mut self, rank: Rank, work: OtherWork) {
        self.waiting_since = None;

        // A saved value during other work may end a race and drop a branch. From then on, even unchanged code may skip
        // results, so the replay stops requiring all of them.
        if work.is_certain() && matches!(rank, Rank::Recorded(_)) {
            self.unreached.needs_all_results = false;
        }
    }

    /// Returns the first saved step that a workflow should have reached by now.
    pub(crate) fn missed_step(&self) -> Option<MissedStep> {
        let is_strict = self.on_change == OnChange::Fail;
        let mut missed = self.unreached.missed_step(is_strict)?;
        // `may_be_dropped` asks for one more replay, which awaits the step before a change is reported. That is
        // pointless if the report would have no effect.
        missed.may_be_dropped &= !self.is_change_known();
        Some(missed)
    }

    /// Returns `true` if another report of a change would have no effect: the workflow only warns, and has done so. A
    /// step that is missed after an unknown patch still matters, because the job then needs newer code.
    fn is_change_known(&self) -> bool {
        self.has_saved_warning && self.on_change == OnChange::Warn && !self.unreached.has_unknown_patch()
    }

    /// Returns why a permit of this rank should wait, if there is a reason.
    fn reason_to_wait(&self, rank: Rank) -> Option<WaitReason> {
        let unreached = &self.unreached;
        let overtakes = unreached
            .first_result_order()
            .is_some_and(|first| Rank::Recorded(first) < rank);
        match rank {
            // A patch waits while any saved step is unreached, and a new step while one is missed.
            Rank::Patch => unreached.first_order().map(|_| WaitReason::Patch),
            Rank::NewStep => self.missed_step().map(|_| WaitReason::NewStep),
            _ if overtakes => Some(WaitReason::Overtaking),
            // A saved value waits if an awaited step follows soon. The order 0 is excluded, because it stands for
            // errors, patches and the steps of earlier releases, which have no order of their own.
            Rank::Recorded(value_order @ 1..) => {
                let results_between = unreached
                    .results_before_awaited(value_order)?
                    .take(MAX_DELAYED_VALUES)
                    .count();
                (results_between < MAX_DELAYED_VALUES).then_some(WaitReason::Awaited {
                    value_order,
                    results_between,
                })
            }
            _ => None,
        }
    }

    /// Returns the longest wait, or `None` for no wait. The limit is longest where giving up too early would wrongly
    /// report a change.
    fn limit(&self, reason: WaitReason, work: OtherWork) -> Option<Duration> {
        // Work that is only possible gets less time.
        let (if_possible, if_certain) = match reason {
            WaitReason::Patch => (Some(SHORT_LIMIT), MEDIUM_LIMIT),
            // Once the job has its warning, a wrong report costs nothing, so these waits are short or skipped.
            WaitReason::NewStep if self.is_change_known() => (Some(SHORT_LIMIT), SHORT_LIMIT),
            _ if self.is_change_known() => return None,
            WaitReason::Overtaking if self.on_change == OnChange::Warn => (None, MEDIUM_LIMIT),
            WaitReason::NewStep | WaitReason::Overtaking => (Some(MEDIUM_LIMIT), LONG_LIMIT),
            WaitReason::Awaited { .. } => (None, LONG_LIMIT),
        };

        match work {
            OtherWork::None => None,
            OtherWork::Possible => if_possible,
            OtherWork::Reported { .. } | OtherWork::Seen => Some(if_certain),
        }
    }
}

/// The reaction of a workflow whose replay does not match its saved steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum OnChange {
    /// Saves a warning, and continues.
    Warn,
    /// Makes the job dead. Such a workflow is called *strict*.
    #[default]
    Fail,
}
