//! Decides whether the relay keeps an event, or removes it because of a ban or its age (RELAY-28, 35, 36).
//! `quarantine.rs` has the decisions about bans.
//!
//! A [`Keep`] rule matches events by their kind and their owner's group. The first matching rule applies, with the
//! exceptions in [`Settings::rule_of`], which all keep an event longer.
//!
//! An author can belong to several groups, of which the first normally applies. Members that come from contact lists
//! are unknown until those are read, and a rule that depends on unknown members removes nothing.

use esker_nostr::{Event, EventFields, PublicKey, kind};

use super::{Keep, Retention, Settings, has};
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

/// For each rule, whether it is *shadowed*: the rules before it match every event that it does.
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
        if let Some(case) = self.ban_hiding(event) {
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

    /// The size limit, unless it is a mistake.
    pub(crate) fn size_limit(&self) -> Option<u64> {
        self.rules
            .retention
            .max_bytes
            .filter(|bytes| *bytes >= SMALLEST_LIMIT)
    }

    /// True if strangers' new events are refused, because the size limit cannot remove enough (RELAY-99).
    pub(crate) fn has_no_room_for_strangers(&self) -> bool {
        self.stored.is_over_size_limit && self.size_limit().is_some() && self.stranger_budget() > 0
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
    /// `None` means that no rule matches, or that the result depends on unknown members. The event is then kept.
    fn rule_of(&self, kind: u16, owner: PublicKey) -> Option<usize> {
        let rules = &self.rules.retention.rules;
        let mut longest = self.first_rule(kind, owner)?;
        for (index, rule) in rules.iter().enumerate() {
            if rule.keeps_longer_than(&rules[longest]) && self.may_apply(index, kind) {
                let applies = match &rule.group {
                    Some(_) if !self.knows_members() => return None,
                    Some(name) => self.groups_of(&[owner]).any(|group| group.name == *name),
                    // A later rule for all authors is a normal fallback, and wins only if it would otherwise
                    // never apply.
                    None => self.shadowed[index],
                };
                longest = if applies { index } else { longest };
            }
        }
        Some(longest)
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
        rules
            .iter()
            .find(|rule| rule.kinds.is_empty() && rule.group.is_none())?;
        let days: Option<Vec<u32>> = rules.iter().map(|rule| rule.days).collect();
        days?.into_iter().max().map(|days| i64::from(days) * DAY)
    }
}
