//! Inserts events. Calls that are made at the same time share a transaction.
//!
//! A *turn* (`WriteTurn`) is a transaction that holds the write lock. It reads the *facts*: the stored events that
//! decide whether the new ones are admitted, such as duplicates and deletion requests. It then decides in memory,
//! collects the changes in its `batch`, and writes them when it commits.
//!
//! An *audience* is the room (NIP-29 group) to which the store assigns an event. A store begins to assign audiences
//! (`has_audiences`) at the latest when it gets an event that carries one. A *request* is an event that removes others:
//! a deletion request (NIP-09), or a request to *vanish* (NIP-62), which removes its author's events.
//!
//! `repeat_if_slow` repeats a write with longer time limits (`mode`) if the server has ended it for being slow. An
//! error `is_of_one_call` if a single bad value may have caused it, such as a violated constraint.

use std::{
    borrow::{BorrowMut, Cow},
    slice,
    sync::Arc,
};

use esker_db_postgres::{Call, Database, Error, HeldTransaction, TransactionMode};
use esker_events_api::{
    BatchFacts, Decision, Outcome, Refused,
    audience::{Assignment, PendingMoves},
};
use esker_nostr::Event;

use super::{
    WriteTurn, Writer,
    facts::{self, FactsQuery},
};
use crate::sums;

/// The events of one call. The database's batcher combines concurrent calls.
pub(crate) struct Insert {
    pub(crate) writer: Arc<Writer>,
    pub(crate) events: Vec<Arc<Event>>,
}

/// An event's weight is 1, plus its JSON's length divided by this, so that batches of large events stay small.
const BYTES_PER_WEIGHT: usize = 8 << 10;

/// Each insert adds its id to the stored sum of a *run*, a range of events by time (`sums.rs`). Most new events belong
/// to the newest run. From this many events on, a round trip to find that run is cheaper than a search for each event.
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
        let Some(Self { writer, .. }) = calls.first() else {
            return Ok(Vec::new());
        };

        let events: Vec<_> = calls
            .iter()
            .flat_map(|call| call.events.iter().cloned())
            .collect();

        let mut outcomes = writer
            .repeat_if_slow(|mode| writer.insert(&events, mode))
            .await?
            .into_iter();
        let of_call = |call: &&Self| outcomes.by_ref().take(call.events.len()).collect();
        Ok(calls.iter().map(of_call).collect())
    }
}

impl Writer {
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
            match turn.write().await {
                Ok(()) => outcomes.extend(outcome),
                Err(error) if error.is_of_one_call() => outcomes.push(Outcome::Failed(error.to_string())),
                Err(error) => return Err(error),
            }
        }

        turn.commit().await?;
        Ok(outcomes)
    }
}

impl<T: BorrowMut<HeldTransaction> + Send> WriteTurn<'_, T> {
    /// Decides about the events, and adds their changes to the batch.
    pub(super) async fn insert(&mut self, events: &[Arc<Event>]) -> Result<Vec<Outcome>, Error> {
        let options = &self.writer.options;
        let now = options.clock.now();
        if events.len() >= LARGE_BATCH {
            self.batch.newest_run = sums::newest_run(self.transaction.borrow_mut()).await?;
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

        // `first_facts` has the rows of the facts if the turn has read them in the round trip that took the lock.
        // Assigning audiences changes neither the tables nor the events' index keys, so those rows still hold.
        // `unreadable` has the stored requests that count only by their index rows, such as those with damaged JSON.
        let answer = self.first_facts.take();
        let (stored, unreadable) =
            facts::fetch(self.transaction.borrow_mut(), events, self.writer, answer).await?;
        // The batch needs a stored event's `seq`, its offset in the change log, in case that event is removed below.
        for (seq, event) in &stored {
            self.batch.know(*seq, event);
        }
        let stored = stored.into_iter().map(|(_, event)| event);
        let mut facts = BatchFacts::new(stored.chain(moved), options).with_unreadable(unreadable);

        let mut outcomes = Vec::with_capacity(events.len());
        for event in events {
            let (decision, removed) = facts.decide(event, now);
            if let Some(old) = self.writer.version_rules.kept(event, &decision, &removed) {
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

                    // `vanish` acts only on a request to vanish. `withdraw` deletes the targets of any request from the
                    // quarantine, which keeps removed events that could otherwise be restored.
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
