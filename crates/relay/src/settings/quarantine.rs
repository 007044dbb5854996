//! Decides which events a ban hides, and what becomes of each case of the quarantine (RELAY-35).

use std::sync::Arc;

use esker_nostr::EventFields;

use super::{
    Operator, Settings, Subject, Target,
    retention::{DAY, is_permanent},
};

/// What becomes of a case of the quarantine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CaseState {
    /// Its events have been held since this time. They are deleted once the relay has run for `undo_days`
    /// from then.
    Since(i64),
    /// Nothing can be decided, because a stored change of the settings cannot be read.
    Unknown,
    /// An operator has asked to delete its events forever.
    Purged,
    /// No ban or removal holds the case any more, so its events come back.
    Lifted,
}

impl Settings {
    /// Returns the case of the ban that hides an event: that of its author, or else that of the event itself. If the
    /// author is an operator, a ban of the event itself counts only if an admin has made it.
    pub(crate) fn ban_hiding(&self, event: &impl EventFields) -> Option<i64> {
        if self.stored.bans.is_empty() || is_permanent(event.kind()) {
            return None;
        }

        let author = event.pubkey();
        let reaches =
            |case: &i64| !self.is_operator(Operator::Key(author)) || self.is_admin(self.stored.bans[case].by);
        let of_event = || self.stored.case_of(Target::Event(event.id())).filter(reaches);
        self.ban_of(&author).or_else(of_event)
    }

    /// Returns `true` if the operators may have changed since an `earlier` snapshot, through the configuration or a
    /// grant. The existing bans may then hide further events, such as those of a former operator.
    pub(crate) fn may_hide_more_than(&self, earlier: &Self) -> bool {
        !Arc::ptr_eq(&self.rules, &earlier.rules)
            || self.stored.grants.version != earlier.stored.grants.version
    }

    /// Decides whether the events in a case of the quarantine stay there, are deleted or come back.
    pub(crate) fn case_state(&self, case: i64) -> CaseState {
        // An operator's request to purge a case is stored as a setting under the case's number.
        if self.stored.get(Subject::Quarantine, &case.to_string()).is_some() {
            return CaseState::Purged;
        }

        // The ban of an author counts as lifted once the configuration makes that author an operator.
        let ban = self.stored.bans.get(&case).filter(|ban| match ban.target {
            Target::Author(key) => self.ban_of(&key).is_some(),
            Target::Event(_) => true,
        });
        let removal = self
            .stored
            .removals
            .get(&case)
            .map(|removal| removal.quarantined_at);
        match ban.map(|ban| ban.quarantined_at).or(removal) {
            _ if !self.stored.unreadable.is_empty() => CaseState::Unknown,
            Some(since) => CaseState::Since(since),
            None => CaseState::Lifted,
        }
    }

    /// The seconds for which the quarantine keeps events.
    pub(crate) fn undo_seconds(&self) -> i64 {
        i64::from(self.rules.undo_days) * DAY
    }
}
