//! Is this event kept? (RELAY-28, 35, 36)
//!
//! A ban hides an event, and a retention rule outdates it. The first matching rule applies, with the
//! exceptions in [`Settings::rule_of`], which all keep an event longer. A rule is *shadowed* if the rules
//! before it match every event that it does. A *case* is the events that one ban or sudden removal has moved
//! into the quarantine.
//!
//! The *quarantine* holds events for `undo_days`, so that they can come back. A removal is *sudden* if ageing
//! does not explain it. An event's *owner* is its author, or the recipient of a gift wrap. A `Keep` is one
//! retention rule, and its `days` are `None` if it keeps events forever.
//!
//! An author can belong to several groups, of which the first normally applies. The members of a group can come
//! from contact lists, and are unknown until those are read. A rule that depends on unknown members removes
//! nothing.

use std::sync::Arc;

use esker_nostr::{EventFields, PublicKey, kind};

use super::{Keep, Operator, Retention, Settings, Subject, Target, has};
use crate::kinds;

pub(crate) const DAY: i64 = 86_400;

/// The smallest size limit that is applied. A few events would fill a smaller one, so the operator has
/// probably left out its unit.
const SMALLEST_LIMIT: u64 = 1024;

/// What becomes of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetentionDecision {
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
    /// Its events have been held since this time. They are deleted once the relay has run for `undo_days`
    /// from then.
    Since(i64),
    /// Nothing can be decided, because a record of the settings cannot be read.
    Unknown,
    /// An operator has asked to delete its events forever.
    Purged,
    /// Its ban is lifted, so its events come back.
    Lifted,
}

/// True for a deletion request or a request to vanish. Nothing removes these, or the relay would accept again
/// what they have withdrawn.
pub(crate) fn is_withdrawal(kind: u16) -> bool {
    matches!(kind, kind::DELETION | kind::VANISH)
}

/// True for the kinds that neither a ban nor a limit removes: requests to withdraw, and the records of rooms.
pub(crate) fn is_permanent(kind: u16) -> bool {
    is_withdrawal(kind) || kind == kinds::ROOM_RECORD
}

impl Keep {
    /// Returns the latest `created_at` that the rule removes, or `None` if it keeps events forever. An event
    /// that is exactly `days` old stays.
    pub(crate) fn removes_until(&self, now: i64) -> Option<i64> {
        Some(now.saturating_sub(i64::from(self.days?) * DAY + 1))
    }

    pub(crate) fn has_kind(&self, kind: u16) -> bool {
        self.kinds.is_empty() || has(&self.kinds, &kind)
    }

    fn keeps_longer_than(&self, other: &Self) -> bool {
        other
            .days
            .is_some_and(|other| self.days.is_none_or(|own| own > other))
    }

    /// True if this rule matches every author that `other` does.
    fn has_authors_of(&self, other: &Self) -> bool {
        self.group.is_none() || self.group == other.group
    }
}

/// For each rule, whether the rules before it match every event that it does.
pub(super) fn shadowed(rules: &[Keep]) -> Vec<bool> {
    let is_shadowed = |(index, rule): (usize, &Keep)| {
        let earlier = || {
            rules[..index]
                .iter()
                .filter(|earlier| earlier.has_authors_of(rule))
        };
        let mut kinds = rule.kinds.iter();
        earlier().any(|earlier| earlier.kinds.is_empty())
            || !rule.kinds.is_empty() && kinds.all(|kind| earlier().any(|earlier| earlier.has_kind(*kind)))
    };
    rules.iter().enumerate().map(is_shadowed).collect()
}

/// Describes the settings that are almost certainly mistakes, each with its remedy. They remove nothing
/// (RELAY-96).
pub fn retention_warnings(Retention { rules, max_bytes }: &Retention) -> Vec<(String, String)> {
    let tiny = max_bytes.filter(|bytes| *bytes < SMALLEST_LIMIT).map(|bytes| {
        (
            format!("`events.kept_bytes` is only {bytes} bytes, so it is ignored"),
            format!("add the unit, as in `kept_bytes = \"{bytes}GB\"`"),
        )
    });

    // A shadowed rule is harmless unless it promises to keep events longer than an earlier one.
    let ineffective = shadowed(rules)
        .into_iter()
        .enumerate()
        .filter(|(index, is_shadowed)| {
            *is_shadowed
                && rules[..*index]
                    .iter()
                    .any(|earlier| rules[*index].keeps_longer_than(earlier))
        });
    let ineffective = ineffective.map(|(index, _)| {
        (
            format!(
                "earlier rules match every event of `[[retention]]` number {}; its events are kept as long as it says anyway",
                index + 1
            ),
            "move it above them, since the first matching rule applies".to_owned(),
        )
    });

    tiny.into_iter().chain(ineffective).collect()
}

impl Settings {
    /// Decides whether an event with this owner belongs in the store.
    pub(crate) fn retention(
        &self,
        event: &impl EventFields,
        owner: PublicKey,
        now: i64,
    ) -> RetentionDecision {
        if let Some(case) = self.hides(event) {
            return RetentionDecision::Hidden { case };
        }
        self.retention_by_rules(event, owner, now)
    }

    /// Like [`retention`](Self::retention), but ignores bans.
    pub(crate) fn retention_by_rules(
        &self,
        event: &impl EventFields,
        owner: PublicKey,
        now: i64,
    ) -> RetentionDecision {
        // A group would lose its members without the contact lists that it reads.
        let is_needed = event.kind() == kind::CONTACTS && self.reads_list_of(&owner);
        // The lists that the relay signs about its members and rooms are kept. A command-line tool may not know
        // the relay's key, and then spares the lists of every key.
        let is_own_list = kinds::is_list(event.kind()) && self.own_key.is_none_or(|own| own == owner);

        let rule = self
            .rule_of(event.kind(), owner)
            .filter(|_| !is_needed && !is_own_list && !self.spares(event.kind()));
        let outdated = rule.and_then(|rule| {
            let keep = &self.rules.retention.rules[rule];
            let days = keep
                .days
                .filter(|_| Some(event.created_at()) <= keep.removes_until(now))?;
            Some(RetentionDecision::Outdated { rule, days })
        });
        outdated.unwrap_or(RetentionDecision::Kept)
    }

    /// True for the kinds that no rule and no size limit removes. With rooms, those include the notices from
    /// which clients learn who is a member, and the invites, whose codes would end with them.
    pub(crate) fn spares(&self, kind: u16) -> bool {
        is_permanent(kind)
            || self.rules.has_rooms
                && matches!(kind, kinds::PUT_USER | kinds::REMOVE_USER | kinds::CREATE_INVITE)
    }

    /// Returns the case of the ban that hides an event. An operator's event is hidden only by an admin's ban.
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

    /// True if the same bans may hide other events than in an `earlier` snapshot, because the operators may
    /// have changed.
    pub(crate) fn may_hide_more_than(&self, earlier: &Self) -> bool {
        !Arc::ptr_eq(&self.rules, &earlier.rules)
            || self.stored.grants.version != earlier.stored.grants.version
    }

    /// Decides about the events in a case of the quarantine.
    pub(crate) fn hold(&self, case: i64) -> Hold {
        if self.stored.get(Subject::Quarantine, &case.to_string()).is_some() {
            return Hold::Purged;
        }

        // The ban of an author counts as lifted once the configuration makes that author an operator.
        let ban = self.stored.bans.get(&case).filter(|ban| match ban.target {
            Target::Author(key) => self.ban_of(&key).is_some(),
            Target::Event(_) => true,
        });
        let removal = self.stored.removals.get(&case).map(|removal| removal.held_at);
        match ban.map(|ban| ban.held_at).or(removal) {
            _ if !self.stored.unreadable.is_empty() => Hold::Unknown,
            Some(since) => Hold::Since(since),
            None => Hold::Lifted,
        }
    }

    /// The seconds for which the quarantine keeps events.
    pub(crate) fn undo_seconds(&self) -> i64 {
        i64::from(self.rules.undo_days) * DAY
    }

    /// The size limit, unless it is a mistake.
    pub(crate) fn size_limit(&self) -> Option<u64> {
        self.rules
            .retention
            .max_bytes
            .filter(|bytes| *bytes >= SMALLEST_LIMIT)
    }

    /// True if a rule says that an event is kept forever.
    pub(crate) fn keeps_forever(&self, kind: u16, owner: PublicKey) -> bool {
        let rule = self.rule_of(kind, owner);
        rule.is_some_and(|rule| self.rules.retention.rules[rule].days.is_none())
    }

    /// Returns `true` if the rule with this index can apply to some events of a kind. It must match the kind,
    /// and no earlier rule may match that kind for the same authors. A shadowed rule needs only to match the
    /// kind, because it still applies where it keeps events longer.
    pub(crate) fn may_apply(&self, index: usize, kind: u16) -> bool {
        let rules = &self.rules.retention.rules;
        let mut earlier = rules[..index]
            .iter()
            .filter(|earlier| earlier.has_authors_of(&rules[index]));
        rules[index].has_kind(kind)
            && (self.shadowed[index] || !earlier.any(|earlier| earlier.has_kind(kind)))
    }

    /// Returns the index of the rule that applies. That is the first matching rule, unless a later one keeps
    /// the event longer and either names another of the owner's groups or is shadowed.
    ///
    /// `None` means that no rule matches, or that the answer depends on unknown members. The event is then
    /// kept.
    fn rule_of(&self, kind: u16, owner: PublicKey) -> Option<usize> {
        let rules = &self.rules.retention.rules;
        let mut best = self.first_rule(kind, owner)?;
        for (index, rule) in rules.iter().enumerate() {
            if rule.keeps_longer_than(&rules[best]) && self.may_apply(index, kind) {
                let applies = match &rule.group {
                    Some(_) if !self.knows_members() => return None,
                    Some(name) => self.groups_of(&[owner]).any(|group| group.name == *name),
                    // A later rule for all authors is a normal fallback, and wins only if it would otherwise
                    // never apply.
                    None => self.shadowed[index],
                };
                best = if applies { index } else { best };
            }
        }
        Some(best)
    }

    /// The first retention rule that matches. If that depends on a group whose members are unknown, none
    /// does.
    fn first_rule(&self, kind: u16, owner: PublicKey) -> Option<usize> {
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
    ///
    /// There is one only if some rule matches all events, and no rule keeps events forever.
    pub(crate) fn longest_retention(&self) -> Option<i64> {
        let rules = &self.rules.retention.rules;
        rules
            .iter()
            .find(|rule| rule.kinds.is_empty() && rule.group.is_none())?;
        let days: Option<Vec<u32>> = rules.iter().map(|rule| rule.days).collect();
        days?.into_iter().max().map(|days| i64::from(days) * DAY)
    }
}
