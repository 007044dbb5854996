//! The relay's members, and the ends of their memberships (RELAY-54).
//!
//! A *named* member is one whose key an operator or the configuration gives explicitly, instead of a contact list.
//!
//! A membership may have an end, at which it *lapses*: the member is [dismissed](Settings::dismissal). The [`Lapse`] is
//! remembered with the key's privileges, so that they can be restored if the clock was wrong (RELAY-97).
//!
//! The functions that return records change nothing: their caller appends the records to the stream of settings.

use std::{collections::BTreeSet, sync::Arc};

use esker_nostr::PublicKey;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

use super::{
    AppliedChange, Change, Operator, Record, Settings, Subject, Target,
    record::{Lapse, MemberRecord},
    standing::Standing,
};

/// The ends of memberships, both future and past.
#[derive(Debug, Clone, Default)]
pub(crate) struct MembershipEnds {
    /// The end of each membership that has one. It outlasts a ban, so that the key's roles still end.
    until: Map<PublicKey, i64>,
    /// The same ends, in the order of their times.
    ends: Set<(i64, PublicKey)>,
    /// The lapse of each former member. It is remembered until the next change about that key.
    lapses: Map<PublicKey, Lapse>,
    /// The same lapses, in the order of their times.
    past_ends: Set<(i64, PublicKey)>,
}

impl MembershipEnds {
    /// Applies a record that sets, clears or reaches the end of a membership. Other records are ignored.
    pub(super) fn apply(&mut self, record: MemberRecord) {
        let (MemberRecord::Until { key, .. } | MemberRecord::Untimed(key) | MemberRecord::Lapsed { key, .. }) =
            &record
        else {
            return;
        };
        let Some(key) = PublicKey::from_hex(key) else {
            return;
        };

        self.forget_lapse(&key);
        match record {
            MemberRecord::Until { at, .. } => self.set_until(key, Some(at)),
            MemberRecord::Lapsed { lapse, .. } => {
                self.past_ends.insert_mut((lapse.until, key));
                self.lapses.insert_mut(key, lapse);
            }
            // `Untimed`: the membership has no end.
            _ => self.set_until(key, None),
        }
    }

    pub(crate) fn until(&self, key: &PublicKey) -> Option<i64> {
        self.until.get(key).copied()
    }

    /// Replaces the end of a key's membership. `None` removes the end.
    pub(super) fn set_until(&mut self, key: PublicKey, end: Option<i64>) {
        if let Some(earlier) = self.until(&key) {
            self.ends.remove_mut(&(earlier, key));
            self.until.remove_mut(&key);
        }
        if let Some(end) = end {
            self.ends.insert_mut((end, key));
            self.until.insert_mut(key, end);
        }
    }

    pub(super) fn forget_lapse(&mut self, key: &PublicKey) {
        if let Some(lapse) = self.lapses.get(key) {
            self.past_ends.remove_mut(&(lapse.until, *key));
            self.lapses.remove_mut(key);
        }
    }

    /// Returns `true` if the key has an end or a remembered lapse.
    pub(super) fn mentions(&self, key: &PublicKey) -> bool {
        self.until.contains_key(key) || self.lapses.contains_key(key)
    }

    /// The time at which the next membership ends.
    pub(crate) fn next_end(&self) -> Option<i64> {
        self.ends.first().map(|(end, _)| *end)
    }
}

/// The seconds by which the clocks of two nodes may differ without undoing each other's lapses.
const MAX_CLOCK_SKEW: i64 = 60;

impl Settings {
    /// Returns `true` for an allowed author, including one whose group may only read.
    pub(crate) fn is_member(&self, key: &PublicKey) -> bool {
        matches!(self.standing(key), Standing::Member | Standing::Reader)
    }

    /// True if using the relay takes a membership.
    pub(crate) fn has_membership(&self) -> bool {
        self.limits_writers() || self.limits_readers()
    }

    /// True if a key's ranks in rooms count (RELAY-232).
    pub(crate) fn may_stay_in_rooms(&self, key: &PublicKey) -> bool {
        !self.has_membership() || !matches!(self.standing(key), Standing::Stranger | Standing::Excluded)
    }

    /// The keys that `lapses_at` makes members again, each with the time of its lapse.
    pub(crate) fn early_lapses(&self, now: i64) -> Vec<(PublicKey, i64)> {
        let lapses = self.stored.membership_ends.past_ends.iter().rev();
        let early = lapses.take_while(|(end, _)| *end > now.saturating_add(MAX_CLOCK_SKEW));
        let lapsed_at =
            |key: &PublicKey| Some(self.stored.history.latest(Subject::Author, &key.to_string())?.at);
        early
            .filter_map(|(_, key)| Some((*key, lapsed_at(key)?)))
            .collect()
    }

    /// The end of a member's membership, if it has one.
    pub(crate) fn member_until(&self, key: &PublicKey) -> Option<i64> {
        self.stored
            .membership_ends
            .until(key)
            .filter(|_| self.is_member(key))
    }

    /// The keys that the configuration names.
    pub(crate) fn configured_keys(&self) -> BTreeSet<PublicKey> {
        let rules = &self.rules;
        let of_groups = rules.groups.iter().flat_map(|group| group.authors.iter());
        let listed = rules.lists.authors.allowed.iter().chain(of_groups).copied();
        listed
            .chain(self.configured_operators().map(|(key, _)| key))
            .collect()
    }

    /// Returns `true` for a named member. `configured` is the result of [`configured_keys`](Self::configured_keys),
    /// which the caller computes once for many keys.
    pub(crate) fn is_named_member(&self, key: &PublicKey, configured: &BTreeSet<PublicKey>) -> bool {
        let is_named = self.stored.allows(Target::Author(*key)) == Some(true)
            || self.stored.grants.rights(key).is_some()
            || configured.contains(key);
        is_named && self.is_member(key)
    }

    /// Returns the named members in the order of their keys. The members from contact lists are left out.
    pub(crate) fn members(&self) -> impl Iterator<Item = PublicKey> {
        let configured = self.configured_keys();
        let mut named = self.stored.privileged_keys.iter().copied().peekable();
        let mut listed = configured.clone().into_iter().peekable();

        // Merges the two sorted lists, and yields a key that is in both once.
        let merged = std::iter::from_fn(move || {
            let next = named.peek().into_iter().chain(listed.peek()).min().copied()?;
            named.next_if_eq(&next);
            listed.next_if_eq(&next);
            Some(next)
        });
        merged.filter(move |key| self.is_named_member(key, &configured))
    }

    /// True if the configuration makes a key a member, so that a dismissal cannot end that.
    pub(crate) fn stays_member(&self, key: PublicKey) -> bool {
        // The same settings without the operators' changes.
        let configured = Self {
            stored: Arc::default(),
            ..self.clone()
        };
        configured.is_member(&key) && !self.is_banned(&key)
    }

    /// The roles and methods that were given to a key.
    pub(crate) fn roles_of(&self, key: PublicKey) -> impl Iterator<Item = &str> {
        self.stored.grants.of(&key)
    }

    /// Returns the records that clear a key's privileges and the end of its membership.
    pub(crate) fn dismissal(&self, key: PublicKey, by: Operator, at: i64) -> Vec<Record> {
        let clear = |change| Record::Change {
            change: Change {
                value: None,
                ..change
            },
            by,
            at,
        };
        let untimed = self
            .stored
            .membership_ends
            .until(&key)
            .map(|_| MemberRecord::Untimed(key.to_string()));
        let privileges = self.stored.privileges(&key).into_iter();
        privileges
            .map(clear)
            .chain(untimed.map(Record::Members))
            .collect()
    }

    /// Returns the records for each membership that is due to lapse. If the clock was set back, it also
    /// returns the records that bring back each membership that has lapsed too early (RELAY-97).
    ///
    /// Each item is one action about one key.
    pub(crate) fn lapses_at(&self, now: i64) -> impl Iterator<Item = Vec<Record>> {
        let membership_ends = &self.stored.membership_ends;

        let expire = move |&(until, key): &(i64, PublicKey)| {
            let lapse = Lapse {
                // The time of the key's latest privilege counts as the start of the membership.
                since: self.stored.privileged_at(&key).unwrap_or(until),
                until,
                changes: self.stored.privileges(&key),
            };
            let mut records = Record::together(self.dismissal(key, Operator::Local, now));
            let key = key.to_string();
            records.push(Record::Members(MemberRecord::Lapsed { key, lapse }));
            records
        };

        let revert = move |(until, key): &(i64, PublicKey)| {
            // A clock that is far behind must not bring back every former member, so a membership returns only
            // if it had begun by `now`.
            let lapse = membership_ends
                .lapses
                .get(key)
                .filter(|lapse| lapse.since <= now.saturating_add(MAX_CLOCK_SKEW))?;

            // A change that grants a right has the entry `KEY RIGHT`. Leave it out if the right is a role that was
            // deleted meanwhile.
            let exists = |change: &&Change| {
                let right = change.entry.split_once(' ').map(|(_, right)| right);
                right.is_none_or(|right| self.stored.is_role(right) || super::rights::is_method(right))
            };
            let changes = lapse.changes.iter().filter(exists).map(|change| Record::Change {
                change: change.clone(),
                by: Operator::Local,
                at: now,
            });
            Some(Record::together(
                changes.chain([Record::until(key, *until)]).collect(),
            ))
        };

        let due = membership_ends
            .ends
            .iter()
            .take_while(move |(end, _)| *end <= now);
        let early = membership_ends.past_ends.iter().rev();
        let early = early.take_while(move |(end, _)| *end > now.saturating_add(MAX_CLOCK_SKEW));
        due.map(expire).chain(early.filter_map(revert))
    }

    /// Returns the record that restores a membership's end when the change `made` is undone. Returns `None` if the
    /// change is not about an author, or there was and is no end.
    pub(crate) fn earlier_end(&self, made: &AppliedChange) -> Option<Record> {
        let key = Target::of(&made.change)?.author()?;
        match made.membership_end_before {
            Some(at) => Some(Record::until(&key, at)),
            None => (self.stored.membership_ends.until(&key))
                .map(|_| Record::Members(MemberRecord::Untimed(key.to_string()))),
        }
    }

    /// Applies a record that is not stored yet to this snapshot, which then shows the settings that would
    /// result.
    pub(crate) fn anticipate(&mut self, record: Record) {
        let stored = Arc::make_mut(&mut self.stored);
        stored.apply(stored.number + 1, record);
    }
}
