//! The settings of a relay as the commands of the program `esker` see and change them, whether or not a relay runs.

mod members;
mod recovery;
mod replies;
mod rooms;

use std::sync::Arc;

use esker_coord_api::Store;
use esker_events_api::{Clock, EventStore};
use esker_nostr::EventId;

pub use self::{
    recovery::{Relay, accept_access, carry_over, finish_restore, jump, merge, rotate_key},
    rooms::{ListedCode, ListedRoom, Moved},
};
use crate::{
    features,
    node::{ChangeError, Item, Node, Problem},
    services::{
        ServiceError,
        leader::Leadership,
        moderation::{self, Moderation},
        retention::Pruned,
    },
    settings::{Change, Effect, Fixed, HistoryEntry, Operator, Rules, Settings, Subject, Target, Value},
    state::{CopySource, StoreCopy},
};

/// The settings in a store, for somebody who can open it and therefore has every permission.
pub struct Administration(Arc<Node>, Leadership);

/// A change that was made.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Listed {
    /// Its number, which is the same in every copy of the store.
    pub number: i64,
    /// The number of the first change of its action.
    pub action: i64,
    /// The end of the membership that it has given, in unix seconds.
    pub until: Option<i64>,
    /// What was changed.
    pub change: Change,
    /// The words for what was done, to be followed by the entry.
    pub verb: &'static str,
    /// Who made it.
    pub by: Operator,
    /// Its time, in unix seconds.
    pub at: i64,
    /// What it does to stored events.
    pub effect: Option<Effect>,
    /// The number of events that it has reached, once that is done.
    pub events: Option<u64>,
    /// True while its events wait for free space in the store.
    pub is_deferred: bool,
    /// True if it can be undone.
    pub is_undoable: bool,
}

fn node(events: Arc<dyn EventStore>, coordination: Store, rules: Rules) -> Arc<Node> {
    let settings = Settings::new(Fixed::default(), rules);
    Node::new(
        events,
        coordination,
        Clock::system(),
        settings,
        features::extensions(&[]),
    )
}

/// Begins to copy a relay into another store. With `takes_apps`, the queues, streams and schedules of apps move too.
pub async fn copy_store(
    source: (Arc<dyn EventStore>, Store),
    target: (Arc<dyn EventStore>, Store),
    kind: CopySource,
    takes_apps: bool,
) -> Result<StoreCopy, ServiceError> {
    let [source, target] =
        [source, target].map(|(events, coordination)| node(events, coordination, Rules::default()));
    StoreCopy::begin(source, target, kind, takes_apps).await
}

impl Administration {
    /// Reads the settings. `rules` tell who the operators are, and what the configuration's lists contain.
    pub async fn open(
        events: Arc<dyn EventStore>,
        coordination: Store,
        rules: Rules,
    ) -> Result<Self, ChangeError> {
        let node = node(events, coordination, rules);
        node.read_changes().await?;
        let leadership = Leadership::new(node.coordination.clone(), None);
        Ok(Self(node, leadership))
    }

    /// Checks a change without making it, and returns the number of events that it would hide, or purge.
    pub async fn preview(&self, change: Change) -> Result<u64, ChangeError> {
        let change = self.0.check(Operator::Local, change).await?;
        match Target::of(&change).filter(|_| change.denies()) {
            Some(target) => Ok(moderation::count(&self.0, &[target], None)
                .await?
                .unwrap_or_default()),
            None if change.subject == Subject::Quarantine => {
                Ok(moderation::count_held(&self.0, &[change.entry.parse().unwrap_or_default()]).await?)
            }
            None => Ok(0),
        }
    }

    /// The number of uploaded files that a ban hides, that its end brings back, or that its purge deletes.
    pub async fn count_files(&self, change: &Change) -> Result<u64, ChangeError> {
        Ok(self.0.count_files(change).await?)
    }

    /// Makes a change, and returns its number.
    pub async fn change(&self, change: Change) -> Result<i64, ChangeError> {
        self.0.change(Operator::Local, change).await
    }

    /// Takes back that an entry is allowed, or that it is banned. `None` if it is not.
    pub async fn lift(&self, entry: Change, allowed: bool) -> Result<Option<i64>, ChangeError> {
        self.0.lift(Operator::Local, entry, allowed).await
    }

    /// Undoes a change by a new one, and returns its number.
    pub async fn undo(&self, number: i64) -> Result<i64, ChangeError> {
        self.undo_all(&[number]).await
    }

    /// Undoes changes by one new action, and returns the number of its first change.
    pub async fn undo_all(&self, numbers: &[i64]) -> Result<i64, ChangeError> {
        self.0.undo(Operator::Local, numbers).await
    }

    /// The numbers of an action's changes whose entries do not have their earlier settings back.
    pub fn not_undone(&self, action: i64) -> Vec<i64> {
        let settings = self.0.snapshot();
        settings
            .stored
            .not_undone(action)
            .iter()
            .map(|made| made.number)
            .collect()
    }

    /// Returns when the events of all changes up to this one are hidden, restored or deleted. The leader does that. If no relay runs, this
    /// call takes its place.
    pub async fn carry_out(&self, number: i64) -> Result<(), ServiceError> {
        let Self(node, leadership) = self;
        let moderation = Moderation(node);
        let done = tokio::select! {
            biased;
            () = node.carried_out(number) => Ok(()),
            failed = node.follow_changes() => failed.map(drop).map_err(Into::into),
            done = leadership.once(moderation.carry_out_pending()) => done.map_err(Into::into).flatten(),
        };
        leadership.resign().await;
        done
    }

    /// Lets a relay lead at once after an interrupted [`carry_out`](Self::carry_out).
    pub async fn resign(&self) {
        self.1.resign().await;
    }

    fn listed(&self, made: &HistoryEntry) -> Listed {
        let stored = &self.0.settings().stored;
        Listed {
            number: made.number,
            action: made.action,
            until: made.ends,
            change: made.change.clone(),
            verb: made.verb(),
            by: made.by,
            at: made.at,
            effect: made.effect,
            events: made.events,
            is_deferred: stored.deferred.contains_key(&made.number),
            is_undoable: stored.history.undoable(made.number).is_ok(),
        }
    }

    /// So many of the latest changes, the newest first.
    pub fn changes(&self, limit: usize) -> Vec<Listed> {
        let settings = self.0.snapshot();
        let latest = settings.stored.history.iter().rev().take(limit);
        latest.map(|made| self.listed(made)).collect()
    }

    /// The change with a number, if it is still listed.
    pub fn change_at(&self, number: i64) -> Option<Listed> {
        Some(self.listed(self.0.snapshot().stored.history.get(number)?))
    }

    /// The changes of the action that a change belongs to, the oldest first.
    pub fn action_of(&self, number: i64) -> Vec<Listed> {
        let history = &self.0.snapshot().stored.history;
        let action = history.get(number).map(|made| history.action(made.action));
        action
            .into_iter()
            .flatten()
            .map(|made| self.listed(made))
            .collect()
    }

    /// The listed changes of an entry, the newest first.
    pub fn changes_of(&self, subject: Subject, entry: &str) -> Vec<Listed> {
        let history = &self.0.snapshot().stored.history;
        let changes =
            std::iter::successors(history.latest(subject, entry), |made| history.get(made.previous?));
        changes.map(|made| self.listed(made)).collect()
    }

    /// The numbers of the changes whose events are not moved yet.
    pub fn pending(&self) -> Vec<i64> {
        self.0.settings().stored.pending.keys().copied().collect()
    }

    /// Brings back the events that the settings keep again, and removes those that they do not. A dry run only counts the latter.
    pub async fn prune(&self, only_count: bool) -> Result<Pruned, ServiceError> {
        let pruned = self.0.prune_once(only_count).await?;
        while !only_count && let Some(purge) = self.0.reclaim_space().await? {
            self.carry_out(purge).await?;
        }
        Ok(pruned)
    }

    /// Checks every part of the relay's state.
    pub async fn check(&self, repair: bool) -> Result<Vec<Problem>, ServiceError> {
        self.0.refresh().await?;
        let mut problems = Vec::new();
        for part in &self.0.extensions.parts {
            problems.extend(part.check(&self.0, repair).await?);
        }
        Ok(problems)
    }

    /// Checks and counts the uploaded files. Without a storage, it checks only their records.
    #[cfg(feature = "media")]
    pub async fn check_files(
        &self,
        storage: Option<&crate::media::Storage>,
        how: crate::media::FileCheck,
    ) -> Result<(u64, Vec<Problem>), ServiceError> {
        crate::media::check(&self.0, storage, how).await
    }

    /// True if an item belongs to a part of the relay's state.
    pub fn owns(&self, item: Item<'_>) -> bool {
        self.0.owns(item)
    }

    /// The operators' decisions about a subject, in order.
    pub fn entries(&self, subject: Subject) -> Vec<(String, Value)> {
        let settings = self.0.settings();
        let entries = settings.stored.entries(subject);
        entries
            .map(|(entry, value)| (entry.to_owned(), value.clone()))
            .collect()
    }

    /// The roles with their descriptions, the built-in ones included.
    pub fn roles(&self) -> Vec<(String, String)> {
        let settings = self.0.settings();
        let roles = settings.stored.roles();
        roles.map(|(id, text)| (id.to_owned(), text.to_owned())).collect()
    }

    /// True if an event with this id is stored or in the quarantine, if a file has it as its hash, or if an operator has decided about one.
    pub async fn knows_event(&self, id: EventId) -> Result<bool, ChangeError> {
        let is_decided = self.0.settings().stored.allows(Target::Event(id)).is_some();
        let files = self
            .count_files(&Change::new(Subject::Event, id.to_string(), None))
            .await?;
        Ok(is_decided || files > 0 || self.0.find(id).await?.is_some())
    }
}
