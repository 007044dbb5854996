//! A write turn that a caller keeps open over several method calls (STORE-T01).
//!
//! The caller owns the transaction of the [`WriteTurn`], so that the job queues can write in it too. It [lends](Lent)
//! the transaction to each method. At the end, the caller commits the transaction, and then calls `committed`.
//!
//! A turn collects its changes in memory, as a *batch*. A method that changes events *resumes* the turn by attaching
//! the lent transaction. It then *pauses* the turn by writing the batch and detaching the transaction again.

use std::sync::Arc;

use esker_db_postgres::{Error as DatabaseError, OpenTransaction, hold_longer};
use esker_events_api::{
    BoxFuture, Error, Outcome, Progress, Reason,
    turn::{Begun, EngineTurn, Lent, lent},
};
use esker_nostr::{Event, EventId, Filter};
use tokio_postgres::types::Type;

use super::{SharedState, WriteTurn};
use crate::{
    log::{REMOVE_STATE, SAVE_STATE},
    queries::QueryExecutor,
    store::error,
    sums,
};

/// The turn between two calls, with `()` in place of its transaction. `None` once it has failed or committed.
struct PausedTurn<'w>(Option<WriteTurn<'w, ()>>);

/// Takes the write lock, and returns the turn and its transaction separately.
pub(crate) async fn begin(shared: &SharedState) -> Result<Begun<'_>, Error> {
    if shared.database.is_closed() {
        return Err(Error::Closed);
    }

    let (turn, held) = shared.turn().await.map_err(error)?.swap_transaction(());
    Ok((Box::new(PausedTurn(Some(turn))), Box::new(held)))
}

impl<'w> PausedTurn<'w> {
    /// Takes the turn out of `self`, and attaches the lent transaction. Only `pause` puts it back, so a call that fails
    /// in between ends the turn.
    fn resume<'t>(&mut self, held: Lent<'t>) -> Result<WriteTurn<'w, &'t mut OpenTransaction>, Error> {
        let turn = self
            .0
            .take()
            .ok_or_else(|| Error::Engine("the turn has ended".into()))?;
        Ok(turn.swap_transaction(lent(held)?).0)
    }

    /// Writes the batch, so that the next call sees it. Then detaches the transaction, and puts the turn back.
    async fn pause(&mut self, mut turn: WriteTurn<'w, &mut OpenTransaction>) -> Result<(), DatabaseError> {
        if let Some((sql, parameters)) = turn.batch.statement() {
            let rows = turn.transaction.query(&sql, &parameters.list()).await?;
            turn.shared.writes.replace_large_spans(sums::too_large(&rows));
        }
        turn.next_batch();
        self.0 = Some(turn.swap_transaction(()).0);
        Ok(())
    }
}

impl EngineTurn for PausedTurn<'_> {
    fn insert<'t>(
        &'t mut self,
        held: Lent<'t>,
        events: Vec<Arc<Event>>,
    ) -> BoxFuture<'t, Result<Vec<Outcome>, Error>> {
        Box::pin(async move {
            let mut turn = self.resume(held)?;
            let outcomes = turn.insert(&events).await.map_err(error)?;
            self.pause(turn).await.map_err(error)?;
            Ok(outcomes)
        })
    }

    fn delete<'t>(&'t mut self, held: Lent<'t>, ids: Vec<EventId>) -> BoxFuture<'t, Result<u64, Error>> {
        Box::pin(async move {
            let mut turn = self.resume(held)?;

            // `None` makes the query find expired events too.
            let mut executor =
                QueryExecutor::new(turn.shared, Progress::new([Filter::default().ids(ids)]), None);

            let mut removed = 0;
            let mut has_more = true;
            while has_more {
                // The closure tests an event's owner. Here, the events of every owner are removed.
                let next = turn.remove_next(&mut executor, Reason::Erased, |_| true);
                let (count, more) = next.await.map_err(error)?;
                removed += count;
                has_more = more;
            }

            self.pause(turn).await.map_err(error)?;
            Ok(removed)
        })
    }

    fn save_state<'t>(
        &'t mut self,
        held: Lent<'t>,
        name: String,
        state: Option<Vec<u8>>,
    ) -> BoxFuture<'t, Result<(), Error>> {
        Box::pin(async move {
            // A state is a named blob, and `None` removes it. It is no part of the batch, so it is written directly.
            let held = lent::<OpenTransaction>(held)?;
            let name = (&name as _, Type::TEXT);
            let saved = match &state {
                Some(state) => held.query(SAVE_STATE, &[name, (state, Type::BYTEA)]).await,
                None => held.query(REMOVE_STATE, &[name]).await,
            };
            saved.map(drop).map_err(error)
        })
    }

    /// Gives the transaction the longer time limits that an application's own transactions have.
    fn hold_longer(&mut self, held: Lent<'_>) {
        if let Ok(held) = lent(held) {
            hold_longer(held);
        }
    }

    fn committed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(turn) = self.0.take() {
                turn.announce_commit().await;
            }
        })
    }
}
