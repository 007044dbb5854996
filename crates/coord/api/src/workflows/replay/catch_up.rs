//! How long a permit waits for the branches of a replay that are still on their way to saved steps (CP-17).
//!
//! The sequencer says whether the handler has work outside of its calls. Without any, nothing waits. The
//! limits exist because that work may never end, as with a heartbeat.

use std::time::Duration;

use esker_db_api::internal::Instant;

use super::{sequencer::Rank, unreached::Unreached};

const SHORT_LIMIT: Duration = Duration::from_secs(1);
const MEDIUM_LIMIT: Duration = Duration::from_secs(10);
const LONG_LIMIT: Duration = Duration::from_mins(1);

/// What the sequencer knows about a handler's work outside of its calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherWork {
    None,
    /// The handler runs in a process that cannot rule it out.
    Possible,
    Seen,
}

/// The reason why a permit waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    /// A saved error may drop a branch whose step had been running then.
    SavedError,
    /// An answer may drop a branch that had got a result before it.
    Overtaking,
    Patch,
    NewStep,
}

/// The progress of one replay.
#[derive(Debug, Default)]
pub(crate) struct ReplayProgress {
    pub(crate) unreached: Unreached,
    /// `None` unless the handler is a workflow.
    pub(crate) on_change: Option<OnChange>,
    /// True if the job has a warning about a change.
    pub(crate) has_warning: bool,
    pub(crate) timeout_at: Option<Instant>,
    waiting_since: Option<Instant>,
    /// The holds that have reached their limits. A run pays for each only once.
    expired: Vec<Hold>,
}

impl ReplayProgress {
    /// Returns the time after which to ask again, or `None` if the permit need not wait.
    pub(super) fn delay(&mut self, rank: Rank, work: OtherWork) -> Option<Duration> {
        let hold = self.hold(rank).filter(|hold| !self.expired.contains(hold))?;
        let mut limit = self.limit(hold, work)?;

        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        if let Some(timeout_at) = self.timeout_at {
            limit = limit.min(timeout_at.saturating_duration_since(since) / 2);
        }

        let waited = since.elapsed();
        let left = limit.checked_sub(waited);
        if left.is_none() && hold != Hold::Patch {
            self.expired.push(hold);
        }
        left.map(|left| waited.min(left).max(Duration::from_millis(1)))
    }

    /// Notes that a call gets its permit.
    pub(super) fn note_permit(&mut self, rank: Rank, work: OtherWork) {
        self.waiting_since = None;
        if work == OtherWork::Seen && matches!(rank, Rank::Recorded(_)) {
            self.unreached.needs_all_results = false;
        }
    }

    fn hold(&self, rank: Rank) -> Option<Hold> {
        let unreached = &self.unreached;
        match rank {
            Rank::SavedError => unreached.first_result_order().map(|_| Hold::SavedError),
            Rank::Patch => unreached.first_order().map(|_| Hold::Patch),
            Rank::NewStep => unreached.missed_step().map(|_| Hold::NewStep),
            _ => {
                let overtakes = Rank::Recorded(unreached.first_result_order()?) < rank;
                (overtakes && self.on_change.is_some()).then_some(Hold::Overtaking)
            }
        }
    }

    /// The limit is longest where a wrong decision reports a change, or hides one in strict mode.
    fn limit(&self, hold: Hold, work: OtherWork) -> Option<Duration> {
        let is_strict = self.on_change == Some(OnChange::Fail);
        let is_change_known = self.has_warning && !is_strict && !self.unreached.has_unknown_patch();
        let (if_possible, if_seen) = match hold {
            Hold::Patch => (Some(SHORT_LIMIT), MEDIUM_LIMIT),
            Hold::NewStep if is_change_known => (Some(SHORT_LIMIT), SHORT_LIMIT),
            _ if is_change_known => return None,
            Hold::NewStep => (Some(MEDIUM_LIMIT), LONG_LIMIT),
            Hold::Overtaking if is_strict => (Some(MEDIUM_LIMIT), LONG_LIMIT),
            Hold::Overtaking | Hold::SavedError => (None, MEDIUM_LIMIT),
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
    Warn,
    Fail,
}
