//! Inserts events. Calls that are made at the same time share a transaction.
//!
//! A [`WriteTurn`] reads the [facts], decides in memory, collects the changes in its batch, and writes them when it
//! commits. A store begins to assign audiences at the latest when it gets an event that carries one.

use std::{
    borrow::{BorrowMut, Cow},
    slice,
    sync::Arc,
};

use esker_db_postgres::{Call, Database, Error, OpenTransaction, TransactionMode};
use esker_events_api::{
    BatchFacts, Decision, Outcome, Refused,
    audience::{Assignment, PendingMoves},
};
use esker_nostr::Event;

use super::{
    SharedState, WriteTurn,
    facts::{self, FactsQuery, FetchedFacts},
};
use crate::sums;

/// The events of one call. The database's batcher combines concurrent calls.
pub(crate) struct Insert {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) events: Vec<Arc<Event>>,
}

/// An event's weight is 1, plus its JSON's length divided by this, so that batches of large events stay small.
const BYTES_PER_WEIGHT: usize = 8 << 10;

/// Each insert adds its id to the stored sum of a [span](sums). Most new events belong to the newest span. From this
/// many events on, a round trip to find that span is cheaper than a search for each event.
const LARGE_BATCH: usize = 32;

impl Call for Insert {
    type Answer = Vec<Outcome>;

    /// Writes are serialised, so a second batch would only wait, and grow no larger.
    const IN_FLIGHT: usize = 1;

    /// The call's share of the batcher's size limit. An event counts half, so that more events share the several round
    /// trips of a write turn.
    fn weight(&self) -> usize {
        let weights = self
            .events
            .iter()
            .map(|event| 1 + event.json().len() / BYTES_PER_WEIGHT);
        weights.sum::<usize>().div_ceil(2)
    }

    async fn run(_: &Database, calls: &[&Self]) -> Result<Vec<Vec<Outcome>>, Error> {
        let Some(Self { shared, .. }) = calls.first() else {
            return Ok(Vec::new());
        };

        let events: Vec<_> = calls
            .iter()
            .flat_map(|call| call.events.iter().cloned())
            .collect();

        let mut outcomes = shared
            .repeat_if_slow(|mode| shared.insert(&events, mode))
            .await?
            .into_iter();
        let of_call = |call: &&Self| outcomes.by_ref().take(call.events.len()).collect();
        Ok(calls.iter().map(of_call).collect())
    }
}

impl SharedState {
    /// Inserts a batch in one transaction (STORE-W08). The decisions are made in memory, so a refused event
    /// leaves nothing to undo. If the database refuses a value, the batch is repeated with a savepoint for
    /// each event.
    async fn insert(&self, events: &[Arc<Event>], mode: TransactionMode) -> Result<Vec<Outcome>, Error> {
        let (turn, outcomes) = self.begin_insert(events, mode).await?;
        match turn.commit().await {
            Ok(()) => Ok(outcomes),
            Err(error) if error.is_of_one_call() => self.insert_one_by_one(events).await,
            Err(error) => Err(error),
        }
    }

    /// Stores either all of the events or none (STORE-W13).
    pub(crate) async fn insert_together(&self, events: &[Arc<Event>]) -> Result<Result<(), Refused>, Error> {
        self.repeat_if_slow(|mode| self.insert_all_or_none(events, mode))
            .await
    }

    async fn insert_all_or_none(
        &self,
        events: &[Arc<Event>],
        mode: TransactionMode,
    ) -> Result<Result<(), Refused>, Error> {
        let (turn, outcomes) = self.begin_insert(events, mode).await?;
        if let Err(refused) = Refused::check(&outcomes) {
            turn.transaction.rollback().await?;
            return Ok(Err(refused));
        }

        turn.commit().await?;
        Ok(Ok(()))
    }

    /// Begins a turn, and decides about the events. That usually takes one round trip (STORE-W16).
    async fn begin_insert(
        &self,
        events: &[Arc<Event>],
        mode: TransactionMode,
    ) -> Result<(WriteTurn<'_>, Vec<Outcome>), Error> {
        let mut turn = self.turn_with(mode, Some(&FactsQuery::new(events, self))).await?;
        let outcomes = turn.insert(events).await?;
        Ok((turn, outcomes))
    }

    /// Writes each event in a savepoint of its own, so that a value which the database refuses fails only that event.
    async fn insert_one_by_one(&self, events: &[Arc<Event>]) -> Result<Vec<Outcome>, Error> {
        let mut turn = self.turn().await?;
        let mut outcomes = Vec::with_capacity(events.len());
        for event in events {
            let outcome = turn.insert(slice::from_ref(event)).await?;
            match turn.write_batch().await {
                Ok(()) => outcomes.extend(outcome),
                Err(error) if error.is_of_one_call() => outcomes.push(Outcome::Failed(error.to_string())),
                Err(error) => return Err(error),
            }
        }

        turn.commit().await?;
        Ok(outcomes)
    }
}

impl<T: BorrowMut<OpenTransaction> + Send> WriteTurn<'_, T> {
    /// Decides about the events, and adds their changes to the batch.
    pub(super) async fn insert(&mut self, events: &[Arc<Event>]) -> Result<Vec<Outcome>, Error> {
        let options = &self.shared.options;
        let now = options.clock.now();
        if events.len() >= LARGE_BATCH {
            self.batch.newest_span = sums::newest_span(self.transaction.borrow_mut()).await?;
        }

        if Assignment::is_needed(events) {
            self.switch_on_audiences().await?;
        }
        // Replies inherit their parent's room, so a new parent can also move stored replies into a room.
        let (moved, events) = if self.has_audiences {
            let (moved, events) = Box::pin(self.assign(events, &PendingMoves::default())).await?;
            (moved, Cow::Owned(events))
        } else {
            (Vec::new(), Cow::Borrowed(events))
        };
        let events = &*events;

        // Assigning audiences changes neither the tables nor the events' index keys, so the rows that were read with
        // the lock still hold.
        let prefetched = self.first_facts.take();
        let FetchedFacts { stored, unreadable } =
            facts::fetch(self.transaction.borrow_mut(), events, self.shared, prefetched).await?;
        // The batch needs a stored event's `seq` in case that event is removed below.
        for (seq, event) in &stored {
            self.batch.note_stored(*seq, event);
        }
        let stored = stored.into_iter().map(|(_, event)| event);
        let mut facts = BatchFacts::new(stored.chain(moved), options).with_unreadable(unreadable);

        let mut outcomes = Vec::with_capacity(events.len());
        for event in events {
            let (decision, removed) = facts.decide(event, now);
            if let Some(old) = self.shared.version_rules.kept(event, &decision, &removed) {
                Box::pin(self.put_version(old)).await?;
            }
            outcomes.push(match decision {
                Decision::Refuse(outcome) => outcome,
                Decision::Broadcast => {
                    self.batch.broadcast(Arc::clone(event));
                    Outcome::Ephemeral
                }
                Decision::Keep(effects) => {
                    for (removed, reason) in &removed {
                        self.batch.remove_known(removed, *reason);
                    }

                    self.vanish(&effects).await?;
                    self.batch.withdraw(event, &effects);
                    self.batch.add(Arc::clone(event));
                    Outcome::Stored
                }
            });
        }
        Ok(outcomes)
    }
}
