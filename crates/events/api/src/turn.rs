//! An engine's part of a write turn (STORE-T01 to T03).
//!
//! `esker_events::Turn` joins this part with the coordination store's, so that events and jobs commit together.
//!
//! The coordination store owns the turn's transaction, and [lends](Lent) it to the event store's engine for each call.
//! The transaction's type is erased, because it differs between databases.

use std::{any::Any, sync::Arc};

use esker_nostr::{Event, EventId};

use crate::{BoxFuture, Error, Outcome};

/// The turn's database transaction, borrowed for one call. It is `None` for a store in memory.
pub type Lent<'t> = Option<&'t mut (dyn Any + Send)>;

/// A turn that has just begun, and its transaction.
pub type Begun<'s> = (Box<dyn EngineTurn + 's>, Box<dyn Any + Send>);

/// The writes of an event store during a turn. Nobody else changes events until it ends. After an error or a dropped future,
/// it must not be committed.
pub trait EngineTurn: Send {
    /// Inserts events, as [`insert_batch`](crate::EventStore::insert_batch) does.
    fn insert<'t>(
        &'t mut self,
        held: Lent<'t>,
        events: Vec<Arc<Event>>,
    ) -> BoxFuture<'t, Result<Vec<Outcome>, Error>>;

    /// Removes events, including those that this turn has inserted, and returns how many there were.
    fn delete<'t>(&'t mut self, held: Lent<'t>, ids: Vec<EventId>) -> BoxFuture<'t, Result<u64, Error>>;

    /// Saves a caller's own bytes under `name`, as [`save_state`](crate::ChangeLog::save_state) does.
    fn save_state<'t>(
        &'t mut self,
        held: Lent<'t>,
        name: String,
        state: Option<Vec<u8>>,
    ) -> BoxFuture<'t, Result<(), Error>>;

    /// Gives the turn the time limits of an application's own transaction (CT-05), instead of those of Esker's.
    fn hold_longer(&mut self, _held: Lent<'_>) {}

    /// Passes the turn's changes to the store's observers. Call it after the commit.
    fn committed(&mut self) -> BoxFuture<'_, ()>;
}

/// Downcasts a lent transaction to the engine's own type.
pub fn lent<T: Any>(held: Lent<'_>) -> Result<&mut T, Error> {
    let held = held.and_then(|held| held.downcast_mut());
    held.ok_or_else(|| Error::Engine("the turn was given another store's transaction".into()))
}
