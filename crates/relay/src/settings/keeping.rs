//! Is this event kept? (RELAY-28, 35, 36)

use std::sync::Arc;

use esker_nostr::{EventFields, PublicKey, kind};

use super::{Keep, Operator, Settings, Subject, Target, has};
use crate::kinds;

pub(super) const DAY: i64 = 86_400;

/// What becomes of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Kept,
    /// A ban moves it into this case of the quarantine.
    Hidden {
        case: i64,
    },
    /// It is older than the days of the retention rule with this index.
    Outdated {
        rule: usize,
        days: u32,
    },
}

/// What becomes of a case of the quarantine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Its ban can be undone until this time. After that, its events are deleted.
    Until(i64),
    /// An operator has asked to delete its events forever.
    Purged,
    /// Its ban is lifted, so its events come back.
    Lifted,
}

/// True for a deletion request or a request to vanish. Nothing removes these, or the relay would accept again what
/// they have withdrawn.
pub(crate) fn is_withdrawal(kind: u16) -> bool {
    matches!(kind, kind::DELETION | kind::VANISH)
}

/// True for the kinds that neither a ban nor a limit removes: requests to withdraw, and the records of rooms.
pub(crate) fn is_permanent(kind: u16) -> bool {
    is_withdrawal(kind) || kind == kinds::ROOM_RECORD
}

impl Keep {
    /// The latest `created_at` that the rule removes.
    pub(crate) fn removes_until(&self, now: i64) -> Option<i64> {
        Some(now.saturating_sub(i64::from(self.days?) * DAY + 1))
    }

    pub(crate) fn has_kind(&self, kind: u16) -> bool {
        self.kinds.is_empty() || has(&self.kinds, &kind)
    }
}

impl Settings {
    /// Decides whether an event with this owner belongs in the store.
    pub(crate) fn fate(&self, event: &impl EventFields, owner: PublicKey, now: i64) -> Fate {
        if let Some(case) = self.hides(event) {
            return Fate::Hidden { case };
        }
        // Without the contact lists that it reads, a group would lose its members.
        let is_needed = event.kind() == kind::CONTACTS && self.reads_list_of(&owner);
        // A command does not know the relay's key, and spares the lists of all.
        let is_own_list = kinds::is_list(event.kind()) && self.own_key.is_none_or(|own| own == owner);
        let rule = self
            .rule_of(event.kind(), owner)
            .filter(|_| !is_needed && !is_own_list && !is_permanent(event.kind()));
        let outdated = rule.and_then(|rule| {
            let keep = &self.rules.retention.rules[rule];
            let days = keep
                .days
                .filter(|_| Some(event.created_at()) <= keep.removes_until(now))?;
            Some(Fate::Outdated { rule, days })
        });
        outdated.unwrap_or(Fate::Kept)
    }

    /// The case of the ban that hides an event. Only an admin's ban reaches an event of an operator.
    pub(crate) fn hides(&self, event: &impl EventFields) -> Option<i64> {
        if self.stored.bans.is_empty() || is_permanent(event.kind()) {
            return None;
        }
        let author = event.pubkey();
        let reaches =
            |case: &i64| !self.is_operator(Operator::Key(author)) || self.is_admin(self.stored.bans[case].by);
        let of_event = || self.stored.case_of(Target::Event(event.id())).filter(reaches);
        self.ban_of(&author).or_else(of_event)
    }

    /// True if the same bans may hide other events than they did, because the operators are not the same.
    pub(crate) fn may_hide_more_than(&self, earlier: &Self) -> bool {
        !Arc::ptr_eq(&self.rules, &earlier.rules) || !Arc::ptr_eq(&self.stored.rights, &earlier.stored.rights)
    }

    /// Decides about the events in a case of the quarantine.
    pub(crate) fn hold(&self, case: i64) -> Hold {
        if self.stored.get(Subject::Quarantine, &case.to_string()).is_some() {
            return Hold::Purged;
        }
        let ban = self.stored.bans.get(&case).filter(|ban| match ban.target {
            Target::Author(key) => self.ban_of(&key).is_some(),
            Target::Event(_) => true,
        });
        let kept = i64::from(self.rules.undo_days) * DAY;
        ban.map_or(Hold::Lifted, |ban| Hold::Until(ban.held_at.saturating_add(kept)))
    }

    /// The first retention rule that matches. If that depends on a group whose members are unknown, none does.
    fn rule_of(&self, kind: u16, owner: PublicKey) -> Option<usize> {
        for (index, rule) in self.rules.retention.rules.iter().enumerate() {
            if !rule.has_kind(kind) {
                continue;
            }
            let Some(name) = &rule.group else {
                return Some(index);
            };
            if !self.knows_members() || self.rules.groups.iter().all(|group| group.name != *name) {
                return None;
            }
            if self.group_of(&[owner]).is_some_and(|group| group.name == *name) {
                return Some(index);
            }
        }
        None
    }

    /// The age beyond which no rule keeps an event, in seconds, if there is one.
    pub(crate) fn longest_retention(&self) -> Option<i64> {
        let rules = &self.rules.retention.rules;
        rules
            .iter()
            .find(|rule| rule.kinds.is_empty() && rule.group.is_none())?;
        let days: Option<Vec<u32>> = rules.iter().map(|rule| rule.days).collect();
        days?.into_iter().max().map(|days| i64::from(days) * DAY)
    }
}
