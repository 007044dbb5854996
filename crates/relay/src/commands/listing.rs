//! Lists the operators' changes of the settings for a command.

use super::Administration;
use crate::settings::{AppliedChange, Change, Effect, Operator, Subject};

/// A change in the history of the settings.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Listed {
    /// Its number, which is the same in every copy of the store.
    pub number: i64,
    /// Identifies its action, by the number of that action's first change.
    pub action: i64,
    /// If it has allowed an author for a limited time, the end of that membership, in unix seconds.
    pub until: Option<i64>,
    /// What was changed.
    pub change: Change,
    /// The verb for what was done, such as `banned`. The entry follows it in a sentence.
    pub verb: &'static str,
    /// Who made it.
    pub by: Operator,
    /// Its time, in unix seconds.
    pub at: i64,
    /// What it does to stored events.
    pub effect: Option<Effect>,
    /// The number of events that it has hidden, restored or deleted. `None` until that work is done.
    pub events: Option<u64>,
    /// The number of uploaded files that it has hidden, restored or deleted.
    pub files: u64,
    /// True while the work on its events is postponed until the store has free space.
    pub is_deferred: bool,
    /// True if it can be undone.
    pub is_undoable: bool,
}

impl Administration {
    /// Describes a change of the history, with its present status.
    fn listed(&self, made: &AppliedChange) -> Listed {
        let stored = &self.node.settings().stored;
        Listed {
            number: made.number,
            action: made.action,
            until: made.membership_end,
            change: made.change.clone(),
            verb: made.verb(),
            by: made.by,
            at: made.at,
            effect: made.effect,
            events: made.events,
            files: made.files,
            is_deferred: stored.deferred.contains_key(&made.number),
            is_undoable: stored.history.undoable(made.number).is_ok(),
        }
    }

    /// The latest changes, at most `limit`, the newest first.
    pub fn changes(&self, limit: usize) -> Vec<Listed> {
        let settings = self.node.snapshot();
        let latest = settings.stored.history.iter().rev().take(limit);
        latest.map(|made| self.listed(made)).collect()
    }

    /// The change with a number, if the history still has it.
    pub fn change_at(&self, number: i64) -> Option<Listed> {
        Some(self.listed(self.node.snapshot().stored.history.get(number)?))
    }

    /// The changes of the action that a change belongs to, the oldest first.
    pub fn action_of(&self, number: i64) -> Vec<Listed> {
        let history = &self.node.snapshot().stored.history;
        let action = history.get(number).map(|made| history.action(made.action));
        action
            .into_iter()
            .flatten()
            .map(|made| self.listed(made))
            .collect()
    }

    /// An entry's changes in the history, the newest first.
    pub fn changes_of(&self, subject: Subject, entry: &str) -> Vec<Listed> {
        let history = &self.node.snapshot().stored.history;
        let changes =
            std::iter::successors(history.latest(subject, entry), |made| history.get(made.previous?));
        changes.map(|made| self.listed(made)).collect()
    }
}
