//! The recent changes of the settings, which operators can list and undo (RELAY-10, 67).
//!
//! A [`HistoryEntry`] is a [`Change`] that was made, with all that is needed to undo it. The changes of each entry of
//! the settings are linked from the newest to the oldest. They are indexed by [holder](holder_of), so that the history
//! can forget everything about one key.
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

/// A change that was made.
#[derive(Debug, Clone)]
pub(crate) struct HistoryEntry {
    /// The number of the change's record in the stream of settings.
    pub(crate) number: i64,
    /// The number of the first change that the same action has made.
    pub(crate) action: i64,
    pub(crate) change: Change,
    /// The entry's setting before this change.
    pub(super) before: Option<Value>,
    /// The number of the same entry's previous change.
    pub(crate) previous: Option<i64>,
    /// If this change has deleted a role: the rights that named the role, and were deleted with it.
    pub(super) dropped: Vec<String>,
    /// If the entry is an author: the end of the membership before this change, in unix seconds.
    pub(super) previous_end: Option<i64>,
    /// If this change has given a membership with an end: that end, in unix seconds.
    pub(crate) new_end: Option<i64>,
    pub(crate) by: Operator,
    /// The time of the change, in unix seconds.
    pub(crate) at: i64,
    pub(crate) effect: Option<Effect>,
    /// The number of events that the effect has changed, once it is carried out.
    pub(crate) events: Option<u64>,
    /// The number of uploaded files that the effect has changed, once it is carried out.
    pub(crate) files: u64,
}

impl HistoryEntry {
    pub(super) fn new(number: i64, change: Change, by: Operator, at: i64) -> Self {
        Self {
            number,
            action: number,
            change,
            before: None,
            previous: None,
            dropped: Vec::new(),
            previous_end: None,
            new_end: None,
            by,
            at,
            effect: None,
            events: None,
            files: 0,
        }
    }

    /// True if this change has banned an entry that was banned already.
    fn repeats_ban(&self) -> bool {
        self.change.denies() && matches!(self.before, Some(Value::Denied(_)))
    }

    /// Returns the changes that undo this one: they restore the entry's earlier value, and the rights of a deleted
    /// role. The undo of a ban never leaves it in force.
    pub(crate) fn undoing(&self) -> Vec<Change> {
        let Change { subject, entry, .. } = &self.change;
        let given = Value::Allowed(String::new());
        let rights = self
            .dropped
            .iter()
            .map(|right| Change::new(Subject::Right, right, Some(given.clone())));
        let before = self.before.clone().filter(|_| !self.repeats_ban());
        [Change::new(*subject, entry, before)]
            .into_iter()
            .chain(rights)
            .collect()
    }

    /// Returns `true` if this change has removed a member whose membership is over by `now`. An undo would only restore
    /// an expired membership.
    pub(crate) fn has_lapsed(&self, now: i64) -> bool {
        self.change.value.is_none()
            && matches!(self.before, Some(Value::Allowed(_)))
            && self.previous_end.is_some_and(|end| end <= now)
    }

    /// The verb that describes the change, to be followed by its entry.
    pub(crate) fn verb(&self) -> &'static str {
        match (self.change.subject, &self.change.value, &self.before) {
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
    by_number: Map<i64, HistoryEntry>,
    /// For each holder: its entries, each with the number of its latest change.
    latest: BySubject<Vec<(Arc<str>, i64)>>,
}

impl History {
    /// Adds a change, and links it to the same entry's previous change.
    pub(super) fn push(&mut self, entry: Arc<str>, mut made: HistoryEntry) {
        let latest = &mut self.latest[made.change.subject as usize];
        match latest.get_mut(holder_of(&entry)) {
            Some(entries) => match entries.iter_mut().find(|(known, _)| *known == entry) {
                Some((_, number)) => made.previous = Some(std::mem::replace(number, made.number)),
                None => entries.push((entry, made.number)),
            },
            None => latest.insert_mut(holder_of(&entry).into(), vec![(entry, made.number)]),
        }
        self.by_number.insert_mut(made.number, made);
    }

    pub(super) fn get_mut(&mut self, number: i64) -> Option<&mut HistoryEntry> {
        self.by_number.get_mut(&number)
    }

    /// Makes the latest `changes` changes one action.
    pub(super) fn join_into_action(&mut self, changes: usize) {
        let numbers: Vec<i64> = self.by_number.keys().rev().take(changes).copied().collect();
        for number in &numbers {
            if let Some(made) = self.get_mut(*number) {
                made.action = numbers[numbers.len() - 1];
            }
        }
    }

    /// Drops old actions. The actions of the latest [`MIN_KEPT_CHANGES`] changes stay, and so does every change that
    /// was made at most `kept_secs` seconds before the oldest of those.
    ///
    /// Call this only between actions. Until `join_into_action` has grouped the changes of an action, each looks like
    /// an action of its own.
    pub(super) fn forget_old_actions(&mut self, now: i64, kept_secs: i64) {
        let Some(oldest) = self.iter().nth_back(MIN_KEPT_CHANGES - 1) else {
            return;
        };

        // `min` keeps a change with a future time from making recent changes look old.
        let cutoff = oldest.at.min(now).saturating_sub(kept_secs);
        let is_old = |made: &&HistoryEntry| made.action < oldest.action && made.at < cutoff;
        let old: Vec<i64> = self.iter().take_while(is_old).map(|made| made.number).collect();
        for number in old {
            self.remove(number);
        }
    }

    /// Drops all changes of a holder's entries, by following each entry's links from its latest change.
    pub(super) fn forget(&mut self, subject: Subject, holder: &str) {
        let latest = self.latest[subject as usize].get(holder).cloned();
        for mut next in latest.into_iter().flatten().map(|(_, number)| Some(number)) {
            while let Some(number) = next {
                next = self.remove(number);
            }
        }
    }

    /// True if [`forget`](Self::forget) would drop any change.
    pub(super) fn mentions(&self, subject: Subject, holder: &str) -> bool {
        self.latest[subject as usize].contains_key(holder)
    }

    /// Drops an author's changes from before the ban with this number, when the author has asked to vanish
    /// (NIP-62). Undoing the ban then only lifts it, and brings back no membership.
    pub(super) fn forget_before(&mut self, ban: i64) {
        let Some(made) = self.get_mut(ban) else { return };
        made.before = None;
        made.previous_end = None;

        let mut next = made.previous.take();
        while let Some(number) = next {
            next = self.remove(number);
        }
    }

    /// True if [`forget_before`](Self::forget_before) would change anything.
    pub(super) fn has_past(&self, ban: i64) -> bool {
        self.get(ban)
            .is_some_and(|made| made.before.is_some() || made.previous.is_some())
    }

    /// Removes a change, and returns the number of the same entry's previous change.
    fn remove(&mut self, number: i64) -> Option<i64> {
        let made = self.by_number.get(&number)?;

        // If this is its entry's latest change, the entry leaves the index. The callers drop its earlier changes too.
        let latest = &mut self.latest[made.change.subject as usize];
        let holder = holder_of(&made.change.entry);
        if let Some(entries) = latest.get_mut(holder) {
            entries.retain(|(_, latest)| *latest != number);
            if entries.is_empty() {
                latest.remove_mut(holder);
            }
        }

        let previous = made.previous;
        self.by_number.remove_mut(&number);
        previous
    }

    /// The changes, from the oldest to the newest.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.by_number.values()
    }

    /// The change with a number, if it is still listed.
    pub(crate) fn get(&self, number: i64) -> Option<&HistoryEntry> {
        self.by_number.get(&number)
    }

    /// The listed changes of an action.
    pub(crate) fn action(&self, action: i64) -> Vec<&HistoryEntry> {
        let later = self.by_number.range(action..).map(|(_, made)| made);
        later.take_while(|made| made.action == action).collect()
    }

    /// The latest change of an entry.
    pub(crate) fn latest(&self, subject: Subject, entry: &str) -> Option<&HistoryEntry> {
        let entries = self.latest[subject as usize].get(holder_of(entry))?;
        self.get(entries.iter().find(|(known, _)| **known == *entry)?.1)
    }

    /// Returns the change that an undo of `made` reverses. For a repeated ban, that is the first of those bans
    /// (RELAY-260).
    pub(crate) fn reversed_by_undo<'h>(&'h self, mut made: &'h HistoryEntry) -> &'h HistoryEntry {
        while made.repeats_ban()
            && let Some(previous) = made.previous.and_then(|number| self.get(number))
        {
            made = previous;
        }
        made
    }

    /// The change with a number, if it can be undone. The error says why it cannot.
    pub(crate) fn undoable(&self, number: i64) -> Result<&HistoryEntry, String> {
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
