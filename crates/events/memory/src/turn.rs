//! A write turn: it changes a copy of the rows, which replaces them at the commit.
//!
//! Dropping the turn discards the copy, which rolls it back. This store has no database transaction, so it ignores the
//! [`Lent`] parameters.

use std::{mem::take, sync::Arc};

use esker_events_api::{
    BoxFuture, Change, Error, Outcome, Reason,
    turn::{Begun, EngineTurn, Lent},
};
use esker_nostr::{Event, EventFields, EventId};
use tokio::sync::SemaphorePermit;

use crate::{
    rows::Rows,
    store::{MemoryStore, done},
};

struct Turn<'s> {
    store: &'s MemoryStore,
    /// The turn's private copy of the store's rows.
    rows: Rows,
    /// The changes so far, for the observers at the commit.
    changes: Vec<Change>,
    /// The named blobs to save at the commit, in which readers of the change log keep their state. `None` removes one.
    states: Vec<(String, Option<Vec<u8>>)>,
    /// Keeps other writers waiting.
    _permit: SemaphorePermit<'s>,
}

/// Waits for other writers, and begins a turn. The unit value stands in for a database transaction.
pub(crate) async fn begin(store: &MemoryStore) -> Result<Begun<'_>, Error> {
    let permit = store.write_permit.acquire().await.map_err(|_| Error::Closed)?;
    let turn = Turn {
        store,
        rows: store.with_rows(|rows| rows.clone())?,
        changes: Vec::new(),
        states: Vec::new(),
        _permit: permit,
    };
    Ok((Box::new(turn), Box::new(())))
}

impl EngineTurn for Turn<'_> {
    fn insert<'t>(
        &'t mut self,
        _: Lent<'t>,
        events: Vec<Arc<Event>>,
    ) -> BoxFuture<'t, Result<Vec<Outcome>, Error>> {
        done(Ok(self.store.insert_all(
            &mut self.rows,
            events,
            &mut self.changes,
        )))
    }

    fn delete<'t>(&'t mut self, _: Lent<'t>, ids: Vec<EventId>) -> BoxFuture<'t, Result<u64, Error>> {
        let named = self
            .rows
            .removable(|event| ids.contains(&event.id()).then_some(Reason::Erased));
        done(Ok(self.store.remove(&mut self.rows, named, &mut self.changes)))
    }

    fn save_state<'t>(
        &'t mut self,
        _: Lent<'t>,
        name: String,
        state: Option<Vec<u8>>,
    ) -> BoxFuture<'t, Result<(), Error>> {
        self.states.push((name, state));
        done(Ok(()))
    }

    fn committed(&mut self) -> BoxFuture<'_, ()> {
        // A closed store has no rows left to change.
        let _ = self.store.write_with_permit(|rows, changes| {
            // Readers of the change log save their positions and states without waiting for a turn. The copy of those
            // may be out of date, so the store's are kept.
            self.rows.consumers = take(&mut rows.consumers);
            self.rows.reader_states = take(&mut rows.reader_states);
            *rows = take(&mut self.rows);
            for (name, state) in take(&mut self.states) {
                rows.save_state(name, state);
            }
            changes.append(&mut self.changes);
        });
        done(())
    }
}
