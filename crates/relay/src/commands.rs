//! The settings of a relay as the commands of the program `esker` see and change them, whether or not a relay runs.

mod community;

use std::sync::Arc;

use esker_coord_api::Store;
use esker_events_api::{Clock, EventStore};
use esker_nostr::EventId;

pub use self::community::{ListedRoom, Moved};
use crate::{
    node::{ChangeError, Node},
    services::{
        ServiceError,
        leader::Leadership,
        moderation::{self, Moderation},
    },
    settings::{Change, Effect, Fixed, Made, Operator, Rules, Settings, Subject, Target, Value},
};

/// The settings in a store, for somebody who can open it and therefore has every permission.
pub struct Administration(Arc<Node>, Leadership);

/// A change that was made.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Listed {
    /// Its number, which is its offset in the stream.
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
    /// True if it can be undone.
    pub is_undoable: bool,
}

impl Administration {
    /// Reads the settings. `rules` tell who the operators are, and what the configuration's lists contain.
    pub async fn open(
        events: Arc<dyn EventStore>,
        coordination: Store,
        rules: Rules,
    ) -> Result<Self, ChangeError> {
        let node = Node::new(
            events,
            coordination,
            Clock::system(),
            Settings::new(Fixed::default(), rules),
        );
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
            .map(|made| made.offset)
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

    /// The latest changes, the newest first.
    pub fn changes(&self) -> Vec<Listed> {
        let settings = self.0.snapshot();
        let listed = |made: &Arc<Made>| Listed {
            number: made.offset,
            action: made.action,
            until: made.ends,
            change: made.change.clone(),
            verb: made.verb(),
            by: made.by,
            at: made.at,
            effect: made.effect,
            events: made.events,
            is_undoable: settings.stored.undoable(made.offset).is_ok(),
        };
        settings.stored.made.iter().rev().map(listed).collect()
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

    /// True if an event with this id is stored or in the quarantine, or if an operator has decided about one.
    pub async fn knows_event(&self, id: EventId) -> Result<bool, ChangeError> {
        let is_decided = self.0.settings().stored.allows(Target::Event(id)).is_some();
        Ok(is_decided || self.0.find(id).await?.is_some())
    }
}
