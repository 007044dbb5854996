//! Decides whether the relay keeps an event, or removes it because of a ban or its age (RELAY-28, 35, 36).
//!
//! `Settings` is a snapshot of the configuration (`rules`) and of the changes that the relay's *operators* have made at
//! run time (`stored`), such as bans. An *admin* is an operator with all rights. A *room* is a NIP-29 group.
//!
//! # Retention rules
//!
//! A `Keep` is one rule. It matches events by `kinds` (all if empty) and by the `group` of their owner (all if `None`),
//! and keeps them for `days` (forever if `None`). An event's *owner* is its author, or the recipient of a gift wrap.
//!
//! The first matching rule applies, with the exceptions in [`Settings::rule_of`], which all keep an event longer. A
//! rule is *shadowed* if the rules before it match every event that it does.
//!
//! A *group* is a configured set of authors. An author can belong to several, of which the first normally applies. The
//! members of a group can come from contact lists, and are unknown until those are read. A rule that depends on unknown
//! members removes nothing.
//!
//! # The quarantine
//!
//! The *quarantine* holds removed events for `undo_days`, so that they can come back. It gets the events that a ban
//! *hides*, and those of a *sudden* removal: one that ageing does not explain, so that a setting or the clock may be
//! wrong. The events of one ban or sudden removal form a *case*, which has a number.

use std::sync::Arc;

use esker_nostr::{Event, EventFields, PublicKey, kind};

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
    /// Nothing can be decided, because a stored change of the settings cannot be read.
    Unknown,
    /// An operator has asked to delete its events forever.
    Purged,
    /// No ban or removal holds the case any more, so its events come back.
    Lifted,
}

/// True for a deletion request or a request to vanish. Nothing removes these, or the relay would accept again
/// what they have withdrawn.
pub(crate) fn is_withdrawal(kind: u16) -> bool {
    matches!(kind, kind::DELETION | kind::VANISH)
}

/// True for the kinds that neither a ban nor a limit removes: requests to withdraw, and the events in which the relay
/// stores the state of its rooms.
pub(crate) fn is_permanent(kind: u16) -> bool {
    is_withdrawal(kind) || kind == kinds::ROOM_RECORD
}

/// True for profiles, lists, articles, key packages, wallets and nutzaps. Only a rule that names such a kind removes it.
pub(crate) fn is_lasting(kind: u16) -> bool {
    kind::is_replaceable(kind) || kind::is_addressable(kind) || matches!(kind, 443 | 7374..=7376 | 9321)
}

impl Keep {
    /// Returns `false` for a lasting kind that the rule does not name.
    pub(crate) fn may_remove(&self, kind: u16) -> bool {
        !is_lasting(kind) || has(&self.kinds, &kind)
    }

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
        // Only earlier rules that cover this rule's authors count. Either one of them matches all kinds, or together
        // they match each kind that this rule lists.
        let mut kinds = rule.kinds.iter();
        earlier().any(|earlier| earlier.kinds.is_empty())
            || !rule.kinds.is_empty() && kinds.all(|kind| earlier().any(|earlier| earlier.has_kind(*kind)))
    };
    rules.iter().enumerate().map(is_shadowed).collect()
}

/// Returns a description and a remedy for each setting that is almost certainly a mistake. Such a mistake never causes
/// a removal (RELAY-96).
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
                .filter(|_| keep.may_remove(event.kind()))
                .filter(|_| Some(event.created_at()) <= keep.removes_until(now))?;
            Some(RetentionDecision::Outdated { rule, days })
        });
        outdated.unwrap_or(RetentionDecision::Kept)
    }

    /// True if an event is kept as an old version once a newer one supersedes it (RELAY-240).
    pub(crate) fn keeps_version(&self, event: &Event) -> bool {
        kinds::PROFILE_AND_LISTS.contains(&event.kind())
            && self.is_member(&event.pubkey())
            && event.tags().all(|tag| tag.name() != "h")
    }

    /// True for the kinds that no rule and no size limit removes. With rooms, those include the events from
    /// which clients learn who is a member, and the invites, whose codes would stop working if they were removed.
    pub(crate) fn spares(&self, kind: u16) -> bool {
        is_permanent(kind)
            || self.rules.has_rooms
                && matches!(kind, kinds::PUT_USER | kinds::REMOVE_USER | kinds::CREATE_INVITE)
    }

    /// Returns the case of the ban that hides an event: that of its author, or else that of the event itself. If the
    /// author is an operator, a ban of the event itself counts only if an admin has made it.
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

    /// Returns `true` if the operators may have changed since an `earlier` snapshot, through the configuration or a
    /// grant. The existing bans may then hide further events, such as those of a former operator.
    pub(crate) fn may_hide_more_than(&self, earlier: &Self) -> bool {
        !Arc::ptr_eq(&self.rules, &earlier.rules)
            || self.stored.grants.version != earlier.stored.grants.version
    }

    /// Decides whether the events in a case of the quarantine stay there, are deleted or come back.
    pub(crate) fn hold(&self, case: i64) -> Hold {
        // An operator's request to purge a case is stored as a setting under the case's number.
        if self.stored.get(Subject::Quarantine, &case.to_string()).is_some() {
            return Hold::Purged;
        }

        // The ban of an author counts as lifted once the configuration makes that author an operator.
        let ban = self.stored.bans.get(&case).filter(|ban| match ban.target {
            Target::Author(key) => self.ban_of(&key).is_some(),
            Target::Event(_) => true,
        });
        // A case belongs to a ban or to a sudden removal. `held_at` is the time at which it last got events.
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

    /// True if strangers' new events are refused, because the size limit cannot remove enough (RELAY-99).
    pub(crate) fn has_no_room_for_strangers(&self) -> bool {
        self.stored.has_no_room && self.size_limit().is_some() && self.stranger_budget() > 0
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

    /// Returns the index of the rule that applies. That is the first matching rule, unless another keeps the event
    /// longer, and one of these holds:
    ///
    /// - It names another of the owner's groups. An owner in two groups thus gets the longer time.
    /// - It is shadowed. If "all kinds: 30 days" precedes "kind 0: forever", the order is probably a mistake, and
    ///   events of kind 0 are kept forever.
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

    /// Returns the index of the first rule that matches the kind and the owner's first group. The search ends with
    /// `None` at a rule whose group does not exist, or may have members that are still unknown.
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

    /// The age beyond which no rule keeps an event, apart from the lasting kinds, in seconds, if there is one.
    ///
    /// There is one only if some rule matches all events, and no rule keeps events forever.
    pub(crate) fn longest_retention(&self) -> Option<i64> {
        let rules = &self.rules.retention.rules;
        // Return `None` unless some rule matches all events.
        rules
            .iter()
            .find(|rule| rule.kinds.is_empty() && rule.group.is_none())?;
        let days: Option<Vec<u32>> = rules.iter().map(|rule| rule.days).collect();
        days?.into_iter().max().map(|days| i64::from(days) * DAY)
    }
}
