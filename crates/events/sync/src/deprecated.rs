//! The deprecated `Mirror` API, which earlier releases published. It wraps `Synchronisation::follow`, which keeps
//! the store in sync with another relay.
#![allow(deprecated)]

use std::sync::Arc;

use esker_events_api::EventStore;
use esker_nostr::{Filter, SortedList};
use tokio::sync::watch;

use crate::{Direction, Gate, Phase, Seen, Status, Synchronisation};

/// A relay that has the same events as the store.
#[derive(Clone)]
#[deprecated(note = "use `Synchronisation::follow`")]
pub struct Mirror {
    /// The relay's URL.
    pub url: String,
    /// Whether events are downloaded, uploaded, or both.
    pub direction: Direction,
    /// Selects the events to transfer.
    pub filter: Filter,
    /// Kinds whose events are sent only if the filter names them.
    pub private_kinds: SortedList<u16>,
    /// Decides whether an event from the relay is accepted.
    pub down: Gate,
    /// Decides whether an event is sent to the relay.
    pub up: Gate,
    /// The ids of the store's recent ephemeral events, which all its mirrors share.
    pub ephemeral: Arc<Seen>,
    /// Receives the mirror's state whenever it changes.
    pub state: watch::Sender<MirrorState>,
}

/// The state of a mirror, for its operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[deprecated(note = "use `Status`")]
pub enum MirrorState {
    /// It connects, and transfers the events that only one side has.
    #[default]
    Comparing,
    /// It has compared all events, and transfers each new one.
    UpToDate,
    /// It transfers each new event, but has left out others for this reason.
    OnlyNew(String),
    /// It has failed with this error, and connects again.
    Interrupted(String),
}

impl Mirror {
    /// Transfers events without end. A lost connection is made again.
    pub async fn run(&self, store: &Arc<dyn EventStore>) {
        let (sender, mut statuses) = watch::channel(Status::default());
        let mut mirror = Synchronisation::with(&self.url, Arc::clone(store), self.direction)
            .without(self.private_kinds.clone())
            .through(Arc::clone(&self.down), Arc::clone(&self.up))
            .sharing(Arc::clone(&self.ephemeral))
            .reporting_to(sender);
        let translate = async {
            while statuses.changed().await.is_ok() {
                let state = MirrorState::of(&statuses.borrow_and_update());
                self.state
                    .send_if_modified(|old| std::mem::replace(old, state.clone()) != state);
            }
        };
        tokio::join!(Box::pin(mirror.follow(vec![self.filter.clone()])), translate);
    }
}

impl MirrorState {
    fn of(status: &Status) -> Self {
        match &status.phase {
            Phase::Interrupted(error) => Self::Interrupted(error.clone()),
            Phase::CaughtUp if status.has_left_out() => Self::OnlyNew(status.to_string()),
            Phase::CaughtUp if status.waiting_reason.is_none() => Self::UpToDate,
            _ => Self::Comparing,
        }
    }
}
