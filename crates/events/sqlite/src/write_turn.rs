//! Write turns on SQLite (STORE-T01).
//!
//! The turn is a [`HeldTransaction`]: it stays open across several calls, and occupies the file's only writer thread.
//! The caller of [`begin`] owns the transaction, [lends](Lent) it to each call, and commits it.

use std::sync::Arc;

use esker_db_sqlite::Priority;
use esker_db_sqlite::{Error as DatabaseError, HeldTransaction, Savepoint};
use esker_events_api::{
    BoxFuture, Error, Outcome, Reason,
    turn::{Begun, EngineTurn, Lent, lent},
};
use esker_nostr::{Event, EventId};

use crate::{
    SqliteStore, log,
    store::error,
    tag_index::segments::Segments,
    vanishing::Vanishing,
    writing::{added::Added, facts::FileFacts},
};

/// The event store's part in a turn.
struct WriteTurn<'s>(&'s SqliteStore);

/// Waits for the writer, and returns the turn together with its open transaction.
pub(crate) async fn begin(store: &SqliteStore) -> Result<Begun<'_>, Error> {
    let held = store.database.begin().await.map_err(error)?;
    Ok((Box::new(WriteTurn(store)), Box::new(held)))
}

impl WriteTurn<'_> {
    /// Runs `work` in a savepoint of the lent transaction.
    fn in_savepoint<'t, T: Send + 'static>(
        &self,
        held: Lent<'t>,
        work: impl FnOnce(&SqliteStore, &mut Savepoint<'_>) -> Result<T, DatabaseError> + Send + 'static,
    ) -> BoxFuture<'t, Result<T, Error>> {
        let store = self.0.clone();
        Box::pin(async move {
            let done = lent::<HeldTransaction>(held)?.run(move |savepoint| work(&store, savepoint));
            done.await.map_err(error)
        })
    }
}

impl EngineTurn for WriteTurn<'_> {
    fn insert<'t>(
        &'t mut self,
        held: Lent<'t>,
        events: Vec<Arc<Event>>,
    ) -> BoxFuture<'t, Result<Vec<Outcome>, Error>> {
        self.in_savepoint(held, move |store, savepoint| {
            // `Urgent` lets the write use the reserve of a nearly full disk.
            store.insert_with_priority(savepoint, &events, Priority::Urgent)
        })
    }

    fn delete<'t>(&'t mut self, held: Lent<'t>, ids: Vec<EventId>) -> BoxFuture<'t, Result<u64, Error>> {
        self.in_savepoint(held, move |store, savepoint| {
            let seqs = find(store, savepoint, &ids)?;
            let (removed, changes) = store.shared.remove_slice(savepoint, &seqs, Reason::Erased)?;
            store.observers.notify_after_commit(savepoint, changes)?;
            Ok(removed)
        })
    }

    fn save_state<'t>(
        &'t mut self,
        held: Lent<'t>,
        name: String,
        state: Option<Vec<u8>>,
    ) -> BoxFuture<'t, Result<(), Error>> {
        self.in_savepoint(held, move |_, savepoint| {
            log::save_state(savepoint.connection(), &name, state.as_deref())
        })
    }

    fn committed(&mut self) -> BoxFuture<'_, ()> {
        // The transaction's after-commit hooks have told the observers.
        Box::pin(async {})
    }
}

/// Returns the `seq` of each stored event with one of these ids, including the events that this transaction has added.
fn find(
    store: &SqliteStore,
    savepoint: &mut Savepoint<'_>,
    ids: &[EventId],
) -> Result<Vec<i64>, DatabaseError> {
    let memtable = &*store.shared.memtable;
    let added = Added::of(savepoint, memtable)?;
    let sql = savepoint.connection();
    let facts = FileFacts {
        sql,
        segments: &Segments::read(sql, &memtable.segments)?,
        secret: store.shared.secret,
        vanishing: Vanishing::read(sql)?,
        memtable,
        added: &added,
        cached_version: None,
    };
    ids.iter().filter_map(|id| facts.find(*id).transpose()).collect()
}
