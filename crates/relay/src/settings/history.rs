//! The recent changes of the settings, which operators can list and undo (RELAY-10, 67).
//!
//! A [`Change`] sets one *entry* of the settings, such as one author's key. The [`History`] lists each
//! [`AppliedChange`] by its number, with the value that it has replaced. An undo is a new change that restores that value.
//!
//! The changes of one entry form a chain from the newest to the oldest. If change 3 allows a key and change 8 bans it,
//! the index has 8 for that key, and 8 links to 3. Only 8 can be undone.
//!
//! The index groups entries by their *holder*, which is their first word. A right has the entry `KEY ROLE`, so one
//! look-up finds all rights of a key that asks to be forgotten.
//!
//! The changes of an action are consecutive, and are undone and forgotten together.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync as Map;

use super::{
    Change, Effect, Operator, Subject, Value,
    change::{BySubject, holder_of},
};

/// The number of latest changes that the history keeps, however old they are. The stored stream of settings, from which
/// the history is built, keeps all changes.
const MIN_KEPT_CHANGES: usize = 1000;

/// A change that was made, with all that is needed to describe and to undo it.
#[derive(Debug, Clone)]
pub(crate) struct AppliedChange {
    /// The number of the change's record in the stream of settings.
    pub(crate) number: i64,
    /// The number of the first change that the same action has made.
    pub(crate) action: i64,
    pub(crate) change: Change,
    pub(super) value_before: Option<Value>,
    /// The number of the same entry's previous change.
    pub(crate) previous: Option<i64>,
    /// If this change has deleted a role: the rights that named the role, and were deleted with it.
    pub(super) dropped_rights: Vec<String>,
    /// If the entry is an author: the end of the membership before this change, in unix seconds.
    pub(super) membership_end_before: Option<i64>,
    /// If this change has given a membership with an end: that end, in unix seconds.
    pub(crate) membership_end: Option<i64>,
    pub(crate) by: Operator,
    /// The time of the change, in unix seconds.
    pub(crate) at: i64,
    /// What the change does to stored events.
    pub(crate) effect: Option<Effect>,
    /// The number of events that the effect has changed, once it is carried out.
    pub(crate) events: Option<u64>,
    /// The number of uploaded files that the effect has changed, once it is carried out.
    pub(crate) files: u64,
}

impl AppliedChange {
    pub(super) fn new(number: i64, change: Change, by: Operator, at: i64) -> Self {
        Self {
            number,
            action: number,
            change,
            value_before: None,
            previous: None,
            dropped_rights: Vec::new(),
            membership_end_before: None,
            membership_end: None,
            by,
            at,
            effect: None,
            events: None,
            files: 0,
        }
    }

    /// True if this change has banned an entry that was banned already.
    fn repeats_ban(&self) -> bool {
        self.change.denies() && matches!(self.value_before, Some(Value::Denied(_)))
    }

    /// Returns the change that restores the entry's earlier value. For a repeated ban, it lifts the ban instead of
    /// restoring the earlier one.
    pub(crate) fn inverse(&self) -> Change {
        let before = self.value_before.clone().filter(|_| !self.repeats_ban());
        Change::new(self.change.subject, &self.change.entry, before)
    }

    /// Returns all changes that undo this one: its [inverse](Self::inverse), and then those that restore the rights of
    /// a deleted role.
    pub(crate) fn undoing(&self) -> Vec<Change> {
        let grant = |right: &String| Change::new(Subject::Right, right, Some(Value::Allowed(String::new())));
        let rights = self.dropped_rights.iter().map(grant);
        [self.inverse()].into_iter().chain(rights).collect()
    }

    /// Returns `true` if this change has removed a member whose membership is over by `now`. An undo would only restore
    /// an expired membership.
    pub(crate) fn removed_expired_member(&self, now: i64) -> bool {
        self.change.value.is_none()
            && matches!(self.value_before, Some(Value::Allowed(_)))
            && self.membership_end_before.is_some_and(|end| end <= now)
    }

    /// The verb that describes the change, to be followed by its entry.
    pub(crate) fn verb(&self) -> &'static str {
        match (self.change.subject, &self.change.value, &self.value_before) {
            (Subject::Quarantine, ..) => "purged",
            (Subject::Removal, ..) if matches!(self.effect, Some(Effect::Hide(_))) => "removed",
            (Subject::Removal, ..) => "brought back",
            (Subject::Right, Some(_), _) => "granted",
            (Subject::Right, None, _) => "revoked",
            (Subject::Role, None, _) => "deleted",
            (_, Some(Value::Allowed(_)), _) => "allowed",
            (_, Some(Value::Denied(_)), _) => "banned",
            (_, Some(Value::Text(_)), _) => "set",
            (_, None, Some(Value::Denied(_))) => "lifted the ban on",
            (Subject::Author, None, Some(Value::Allowed(_))) => "ended the membership of",
            (_, None, Some(Value::Allowed(_))) => "stopped allowing",
            (_, None, _) => "reset",
        }
    }
}

/// The listed changes. A clone shares them.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    by_number: Map<i64, AppliedChange>,
    /// For each subject and holder, the chains of its entries.
    chains: BySubject<Vec<Chain>>,
}

/// The head of one entry's chain of changes.
#[derive(Debug, Clone)]
struct Chain {
    entry: Arc<str>,
    latest: i64,
}

impl History {
    /// Adds a change, and links it to the same entry's previous change.
    pub(super) fn push(&mut self, entry: Arc<str>, mut made: AppliedChange) {
        let latest = made.number;
        let by_holder = &mut self.chains[made.change.subject as usize];
        match by_holder.get_mut(holder_of(&entry)) {
            Some(chains) => match chains.iter_mut().find(|chain| chain.entry == entry) {
                Some(chain) => made.previous = Some(std::mem::replace(&mut chain.latest, latest)),
                None => chains.push(Chain { entry, latest }),
            },
            None => by_holder.insert_mut(holder_of(&entry).into(), vec![Chain { entry, latest }]),
        }
        self.by_number.insert_mut(latest, made);
    }

    pub(super) fn get_mut(&mut self, number: i64) -> Option<&mut AppliedChange> {
        self.by_number.get_mut(&number)
    }

    /// Makes the latest `count` changes one action.
    pub(super) fn join_into_action(&mut self, count: usize) {
        let newest_first: Vec<i64> = self.by_number.keys().rev().take(count).copied().collect();
        let Some(&action) = newest_first.last() else {
            return;
        };
        for number in newest_first {
            if let Some(made) = self.get_mut(number) {
                made.action = action;
            }
        }
    }

    /// Drops old actions. The actions of the latest [`MIN_KEPT_CHANGES`] changes stay, and so does every change that
    /// was made at most `kept_secs` seconds before the oldest of those.
    ///
    /// Call this only between actions. Until `join_into_action` has grouped the changes of an action, each looks like
    /// an action of its own.
    pub(super) fn forget_old_actions(&mut self, now: i64, kept_secs: i64) {
        let Some(oldest_kept) = self.iter().nth_back(MIN_KEPT_CHANGES - 1) else {
            return;
        };

        // `min` keeps a change with a future time from making recent changes look old.
        let cutoff = oldest_kept.at.min(now).saturating_sub(kept_secs);
        let is_old = |made: &&AppliedChange| made.action < oldest_kept.action && made.at < cutoff;
        let old: Vec<i64> = self.iter().take_while(is_old).map(|made| made.number).collect();
        for number in old {
            self.remove(number);
        }
    }

    /// Drops all changes of a holder's entries.
    pub(super) fn forget(&mut self, subject: Subject, holder: &str) {
        let chains = self.chains[subject as usize].get(holder).cloned();
        for chain in chains.into_iter().flatten() {
            self.remove_with_earlier(chain.latest);
        }
    }

    /// True if [`forget`](Self::forget) would drop any change.
    pub(super) fn mentions(&self, subject: Subject, holder: &str) -> bool {
        self.chains[subject as usize].contains_key(holder)
    }

    /// Drops an author's changes from before the ban with this number, when the author has asked to vanish
    /// (NIP-62). Undoing the ban then only lifts it, and brings back no membership.
    pub(super) fn forget_before(&mut self, ban: i64) {
        let Some(made) = self.get_mut(ban) else { return };
        made.value_before = None;
        made.membership_end_before = None;

        if let Some(previous) = made.previous.take() {
            self.remove_with_earlier(previous);
        }
    }

    /// True if [`forget_before`](Self::forget_before) would change anything.
    pub(super) fn has_anything_before(&self, ban: i64) -> bool {
        self.get(ban)
            .is_some_and(|made| made.value_before.is_some() || made.previous.is_some())
    }

    /// Removes a change, and the rest of its chain.
    fn remove_with_earlier(&mut self, mut number: i64) {
        while let Some(previous) = self.remove(number) {
            number = previous;
        }
    }

    /// Removes a change, and returns the number of the same entry's previous change.
    fn remove(&mut self, number: i64) -> Option<i64> {
        let made = self.by_number.get(&number)?;

        // A chain leaves the index with its latest change. The callers drop its earlier changes too.
        let by_holder = &mut self.chains[made.change.subject as usize];
        let holder = holder_of(&made.change.entry);
        if let Some(chains) = by_holder.get_mut(holder) {
            chains.retain(|chain| chain.latest != number);
            if chains.is_empty() {
                by_holder.remove_mut(holder);
            }
        }

        let previous = made.previous;
        self.by_number.remove_mut(&number);
        previous
    }

    /// The changes, from the oldest to the newest.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &AppliedChange> {
        self.by_number.values()
    }

    /// The change with a number, if it is still listed.
    pub(crate) fn get(&self, number: i64) -> Option<&AppliedChange> {
        self.by_number.get(&number)
    }

    /// The listed changes of an action.
    pub(crate) fn action(&self, action: i64) -> Vec<&AppliedChange> {
        let later = self.by_number.range(action..).map(|(_, made)| made);
        later.take_while(|made| made.action == action).collect()
    }

    /// The latest change of an entry.
    pub(crate) fn latest(&self, subject: Subject, entry: &str) -> Option<&AppliedChange> {
        let chains = self.chains[subject as usize].get(holder_of(entry))?;
        self.get(chains.iter().find(|chain| *chain.entry == *entry)?.latest)
    }

    /// Returns the change that an undo of `made` reverses. For a repeated ban, that is the first of those bans
    /// (RELAY-260).
    pub(crate) fn undo_target<'h>(&'h self, mut made: &'h AppliedChange) -> &'h AppliedChange {
        while made.repeats_ban()
            && let Some(previous) = made.previous.and_then(|number| self.get(number))
        {
            made = previous;
        }
        made
    }

    /// Returns the change that an undo of `made` applies to its entry.
    pub(crate) fn change_that_undoes(&self, made: &AppliedChange) -> Change {
        self.undo_target(made).inverse()
    }

    /// The change with a number, if it can be undone. The error says why it cannot.
    pub(crate) fn undoable(&self, number: i64) -> Result<&AppliedChange, String> {
        let unknown = || format!("there is no change {number} among the latest ones");
        let made = self.get(number).ok_or_else(unknown)?;
        match (
            made.change.subject,
            self.latest(made.change.subject, &made.change.entry),
        ) {
            (Subject::Quarantine, _) => Err(format!(
                "change {number} deleted events forever, which cannot be undone"
            )),
            (Subject::Removal, _) => Err(format!(
                "change {number} follows from the configuration or the clock; removed events come back by themselves once \
                 you correct that"
            )),
            (_, Some(latest)) if latest.number != number => Err(format!(
                "change {} has changed the same setting since; undo that one instead",
                latest.number
            )),
            _ => Ok(made),
        }
    }
}
