//! The settings of a relay as the commands of the program `esker` see and change them, whether or not a relay runs.
//!
//! A command builds a [`Node`] of its own, and acts as [`Operator::Local`].
//!
//! A change commits at once, but its effect on stored events follows later, when the leader carries it out.

mod error;
mod history;
mod listing;
mod members;
mod readership;
mod recovery;
mod replies;
mod rooms;

use std::sync::Arc;

use esker_coord_runtime::Store;
use esker_events_api::{Clock, EventStore};
use esker_nostr::{EventId, PublicKey};

pub use self::{
    error::CommandError,
    listing::Listed,
    readership::{Privacy, Readership},
    recovery::{Relay, accept_access, carry_over, ensure_stopped, finish_restore, jump, merge, rotate_key},
    rooms::{ListedCode, ListedRoom, Moved},
};
use crate::{
    features,
    node::{ChangeError, Item, Node, Problem, Version},
    services::{
        leader::Leadership,
        moderation::{self, Moderation},
        retention::Pruned,
    },
    settings::{Change, FixedSettings, Operator, Settings, Setup, Subject, Target, Value},
    state::{CopyError, CopySource, StoreCopy, inherit_access},
};

/// A relay's settings, for a command. Whoever can open the store has every permission.
pub struct Administration {
    /// A node that serves no clients.
    node: Arc<Node>,
    /// With this, a command does the leader's work if no relay runs.
    leadership: Leadership,
}

/// A node on these stores, without listeners or services.
fn node(events: Arc<dyn EventStore>, coordination: Store, setup: Setup) -> Arc<Node> {
    let fixed = FixedSettings {
        private_kinds: setup.private_kinds,
        has_read_policies: setup.has_read_policies,
        limits: setup.limits,
        ..FixedSettings::default()
    };
    let settings = Settings::new(fixed, setup.rules);
    Node::new(
        events,
        coordination,
        Clock::system(),
        settings,
        features::extensions(&[]),
    )
}

/// Begins to copy a relay into another store, which is an event store and a coordination
/// store. `kind` says whether the source is a relay's store, a store with only jobs, or a backup. With `takes_apps`,
/// the queues, streams and schedules of applications are copied too.
pub async fn copy_store(
    Relay(events, coordination, mut setup): Relay,
    (target_events, target_coordination): (Arc<dyn EventStore>, Store),
    kind: CopySource,
    takes_apps: bool,
) -> Result<StoreCopy, CopyError> {
    // The copy has the limits of both the source's record and its configuration.
    setup.rules.lifted.clear();
    let source = node(events, coordination, setup);
    let target = node(target_events, target_coordination, Setup::default());
    StoreCopy::begin(source, target, kind, takes_apps).await
}

impl Administration {
    /// Reads the settings. `setup` is the configuration, which names the operators and may allow or ban entries too.
    pub async fn open(
        events: Arc<dyn EventStore>,
        coordination: Store,
        setup: Setup,
    ) -> Result<Self, ChangeError> {
        let node = node(events, coordination, setup);
        node.read_changes().await?;
        inherit_access(&node).await?;
        // `None`: a command listens on no address.
        let leadership = Leadership::new(node.coordination.clone(), None);
        Ok(Self { node, leadership })
    }

    /// Checks a change without making it, and returns the number of events that it would hide, or purge.
    pub async fn preview(&self, change: Change) -> Result<u64, ChangeError> {
        let change = self.node.check(Operator::Local, change).await?;
        match Target::of(&change).filter(|_| change.denies()) {
            Some(target) => Ok(moderation::count(&self.node, &[target], None)
                .await?
                .unwrap_or_default()),
            None if change.subject == Subject::Quarantine => {
                Ok(moderation::count_held(&self.node, &[change.entry.parse().unwrap_or_default()]).await?)
            }
            None => Ok(0),
        }
    }

    /// The number of uploaded files that a ban hides, that its end brings back, or that its purge deletes.
    pub async fn count_files(&self, change: &Change) -> Result<u64, ChangeError> {
        Ok(self.node.count_files(change).await?)
    }

    /// Makes a change, and returns its number.
    pub async fn change(&self, change: Change) -> Result<i64, ChangeError> {
        self.node.change(Operator::Local, change).await
    }

    /// Takes an entry off the allowed entries, or off the banned ones if `allowed` is false. Returns the number of that
    /// change, or `None` if there was nothing to remove.
    pub async fn lift(&self, entry: Change, allowed: bool) -> Result<Option<i64>, ChangeError> {
        self.node.lift(Operator::Local, entry, allowed).await
    }

    /// Undoes a change by a new one, and returns its number.
    pub async fn undo(&self, number: i64) -> Result<i64, ChangeError> {
        self.undo_all(&[number]).await
    }

    /// Undoes changes by one new action, and returns the number of its first change.
    pub async fn undo_all(&self, numbers: &[i64]) -> Result<i64, ChangeError> {
        self.node.undo(Operator::Local, numbers).await
    }

    /// The numbers of an action's changes that are still in effect, because their entries differ from before.
    pub fn not_undone(&self, action: i64) -> Vec<i64> {
        let settings = self.node.snapshot();
        settings
            .stored
            .not_undone(action)
            .iter()
            .map(|made| made.number)
            .collect()
    }

    /// Waits until the events of all changes up to this one are hidden, restored or deleted.
    ///
    /// That is the leader's work. If no relay runs, this call becomes the leader and does it.
    pub async fn carry_out(&self, number: i64) -> Result<(), CommandError> {
        let Self { node, leadership } = self;
        let moderation = Moderation::new(node);
        // Whichever ends first: a leader has done the work, following the settings fails, or this command has
        // become the leader and done the work itself.
        let done = tokio::select! {
            biased;
            () = node.carried_out(number) => Ok(()),
            failed = node.follow_changes() => failed.map(drop).map_err(Into::into),
            done = leadership.once(moderation.carry_out_pending()) => match done {
                Ok(moved) => moved.map_err(Into::into),
                Err(error) => Err(error.into()),
            },
        };

        leadership.resign().await;
        done
    }

    /// Gives up the leadership after an interrupted [`carry_out`](Self::carry_out), so that a relay can lead at
    /// once.
    pub async fn resign(&self) {
        self.leadership.resign().await;
    }

    /// The numbers of the changes that are not carried out yet.
    pub fn pending(&self) -> Vec<i64> {
        self.node.settings().stored.pending.keys().copied().collect()
    }

    /// Applies the retention rules: removes the events that they do not keep, and restores those that they keep again.
    /// With `only_count`, it only counts the events that it would remove.
    pub async fn prune(&self, only_count: bool) -> Result<Pruned, CommandError> {
        let pruned = self.node.prune_once(only_count).await?;
        // While the store is full, purge removed events from the quarantine, the oldest removal first.
        while !only_count && let Some(purge) = self.node.reclaim_space().await? {
            self.carry_out(purge).await?;
        }
        Ok(pruned)
    }

    /// Checks each kind of the relay's stored state, such as its keys, settings and rooms. With `repair`, it also
    /// repairs the problems that it can.
    pub async fn check(&self, repair: bool) -> Result<Vec<Problem>, CommandError> {
        self.node.refresh().await?;
        let mut problems = Vec::new();
        for part in &self.node.extensions.parts {
            problems.extend(part.check(&self.node, repair).await?);
        }
        Ok(problems)
    }

    /// Checks and counts the uploaded files. Without the `storage` of their contents, it checks only their records.
    #[cfg(feature = "media")]
    pub async fn check_files(
        &self,
        storage: Option<&crate::media::Storage>,
        how: crate::media::FileCheck,
    ) -> Result<(u64, Vec<Problem>), CommandError> {
        Ok(crate::media::check(&self.node, storage, how).await?)
    }

    /// True if a stream, queue, lock, secret or blob of the coordination store belongs to the relay, and not to an app.
    pub fn owns(&self, item: Item<'_>) -> bool {
        self.node.owns(item)
    }

    /// The entries that changes have set for a subject, in order, each with its value.
    pub fn entries(&self, subject: Subject) -> Vec<(String, Value)> {
        let settings = self.node.settings();
        let entries = settings.stored.entries(subject);
        entries
            .map(|(entry, value)| (entry.to_owned(), value.clone()))
            .collect()
    }

    /// The ids of the operators' roles with their descriptions, the built-in ones included.
    pub fn roles(&self) -> Vec<(String, String)> {
        let settings = self.node.settings();
        let roles = settings.stored.roles();
        roles.map(|(id, text)| (id.to_owned(), text.to_owned())).collect()
    }

    /// The versions of an author's profile and lists, by kind, the newest first.
    pub async fn versions(&self, author: PublicKey) -> Result<Vec<Version>, CommandError> {
        Ok(self.node.versions(author).await?)
    }

    /// True if this is the id of an event that is stored, in the quarantine, banned or allowed. The hash of an uploaded
    /// file counts too.
    pub async fn knows_event(&self, id: EventId) -> Result<bool, ChangeError> {
        let is_decided = self.node.settings().stored.allows(Target::Event(id)).is_some();
        // This change is not made. It only names the id for the count.
        let files = self
            .count_files(&Change::new(Subject::Event, id.to_string(), None))
            .await?;
        Ok(is_decided || files > 0 || self.node.find(id).await?.is_some())
    }
}
