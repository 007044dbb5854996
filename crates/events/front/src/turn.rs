//! The write turn: one transaction over the event store and the coordination store (STORE-T01 to T03).
//!
//! Both stores use one database. The event store begins the transaction, and the coordination store takes it over and
//! commits it. Each write of events borrows it back through `Transaction::held`.

use std::{collections::HashMap, fmt, sync::Arc};

use esker_coord::{Effects, Store, Transaction};
use esker_events_api::{Error as StoreError, EventStore, Outcome, turn::EngineTurn};
use esker_nostr::{Event, EventError, EventId, Filter};

/// Why a turn could not begin, write or commit.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TurnError {
    /// The event's signature is invalid. The turn can go on.
    #[error("the event is invalid: {0}")]
    Invalid(#[from] EventError),
    /// The event store failed.
    #[error(transparent)]
    Events(#[from] StoreError),
    /// The coordination store failed, or the commit did.
    #[error(transparent)]
    Coordination(#[from] esker_coord::Error),
    /// The two stores are not on one database handle.
    #[error(
        "the event store and the coordination store were opened separately; open both with `esker_events::open_with_coordination`"
    )]
    Separate,
    /// An earlier write of the turn failed or was interrupted, so the turn can only be rolled back.
    #[error("an earlier write of this turn failed, so it cannot commit")]
    Broken,
}

/// A transaction in which nobody else changes events, in any process. In it, you can read, decide, and write events,
/// your own state (bytes under a name), jobs, stream events and offsets. All of it commits together, and dropping the
/// turn rolls all of it back.
///
/// Every other writer waits, so keep a turn short. Write only through the turn: a write on either store itself waits
/// for the turn to end, and so does `EventStore::contains`.
pub struct Turn<'s> {
    // Fields are dropped in order, so the transaction ends before `events` lets the next turn begin.
    transaction: Transaction,
    /// The event store's side of the turn, which performs its writes.
    events: Box<dyn EngineTurn + 's>,
    store: &'s dyn EventStore,
    /// The states that this turn has saved, which the store does not show before the commit.
    saved: HashMap<String, Option<Vec<u8>>>,
    /// True during a write, and after one that did not end well.
    is_broken: bool,
}

impl fmt::Debug for Turn<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn").finish_non_exhaustive()
    }
}

impl<'s> Turn<'s> {
    /// Begins a turn, once all other writes have ended. Both stores must be on one database handle.
    pub async fn begin(store: &'s dyn EventStore, coordination: &Store) -> Result<Self, TurnError> {
        let mut turn = Self::begin_short(store, coordination).await?;
        // An application's turn gets the longer time limits of an application's transaction (CT-05).
        turn.events.hold_longer(turn.transaction.held());
        Ok(turn)
    }

    /// Begins a turn for Esker's own code, which never blocks its thread. PostgreSQL rolls such a turn back soon after
    /// its process has gone silent (DB-39).
    #[doc(hidden)]
    pub async fn begin_short(store: &'s dyn EventStore, coordination: &Store) -> Result<Self, TurnError> {
        let (events, held) = store.begin_turn().await?;
        Ok(Self {
            transaction: coordination.continue_held(held).ok_or(TurnError::Separate)?,
            events,
            store,
            saved: HashMap::new(),
            is_broken: false,
        })
    }

    /// Returns the events that match any of the filters, newest first. The result has every earlier commit of every node, and
    /// none of this turn's own writes.
    pub async fn query(
        &mut self,
        filters: impl IntoIterator<Item = Filter>,
    ) -> Result<Vec<Event>, TurnError> {
        let found = self.store.query(filters.into_iter().collect()).await?;
        let events = found
            .into_iter()
            .map(Event::from_canonical)
            .collect::<Result<_, _>>();
        Ok(events.map_err(|damaged| StoreError::Engine(Box::new(damaged)))?)
    }

    /// Verifies an event's signature and inserts the event. The outcome takes this turn's earlier writes into account, and holds
    /// once the turn has committed. A refused event does not end the turn.
    pub async fn insert(&mut self, event: Event) -> Result<Outcome, TurnError> {
        event.verify()?;
        Ok(self.insert_verified(vec![Arc::new(event)]).await?.remove(0))
    }

    /// Like [`insert`](Self::insert), for events whose signatures are known to be valid.
    pub async fn insert_verified(&mut self, events: Vec<Arc<Event>>) -> Result<Vec<Outcome>, TurnError> {
        if events.is_empty() {
            return Ok(Vec::new());
        }
        self.begin_write()?;
        let outcomes = self.events.insert(self.transaction.held(), events).await?;
        if let Some(Outcome::Failed(reason)) = outcomes
            .iter()
            .find(|outcome| matches!(outcome, Outcome::Failed(_)))
        {
            return Err(StoreError::Engine(reason.clone().into()).into());
        }
        self.is_broken = false;
        Ok(outcomes)
    }

    /// Removes events, including those that this turn has inserted, and returns how many there were. They can be stored again.
    pub async fn delete(&mut self, ids: impl IntoIterator<Item = EventId>) -> Result<u64, TurnError> {
        self.begin_write()?;
        let removed = self
            .events
            .delete(self.transaction.held(), ids.into_iter().collect());
        let removed = removed.await?;
        self.is_broken = false;
        Ok(removed)
    }

    /// Returns the state that was saved under this name, by this turn or by an earlier one.
    pub async fn state(&mut self, name: &str) -> Result<Option<Vec<u8>>, TurnError> {
        match self.saved.get(name) {
            Some(state) => Ok(state.clone()),
            None => Ok(self.store.log().state_of(name.to_owned()).await?),
        }
    }

    /// Saves a state of your own under a name, or removes it with `None`. For tables of your own, see
    /// [`transaction`](Self::transaction).
    pub async fn save_state(&mut self, name: &str, state: Option<Vec<u8>>) -> Result<(), TurnError> {
        self.begin_write()?;
        self.events
            .save_state(self.transaction.held(), name.to_owned(), state.clone())
            .await?;
        self.saved.insert(name.to_owned(), state);
        self.is_broken = false;
        Ok(())
    }

    /// Returns the turn's jobs, stream events and offsets.
    pub fn effects(&mut self) -> &mut Effects<'static> {
        &mut self.transaction
    }

    /// Returns the coordination store's transaction, in which you can run your own SQL (CT-02).
    pub fn transaction(&mut self) -> &mut Transaction {
        &mut self.transaction
    }

    /// Commits. Everything is durable when this resolves. If the future is dropped, all of it may have been committed,
    /// or none.
    pub async fn commit(mut self) -> Result<(), TurnError> {
        // This fails if an earlier write has broken the turn.
        self.begin_write()?;
        self.transaction.commit().await?;
        self.events.committed().await;
        Ok(())
    }

    /// Marks the turn as broken until the write succeeds, so that an error or a dropped future prevents the commit.
    fn begin_write(&mut self) -> Result<(), TurnError> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(TurnError::Broken);
        }
        Ok(())
    }
}
