//! Moves events into the quarantine and out of it (STORE-Q01, Q02).
//!
//! Each move is one [`WriteTurn`], so a moved event is never in both the store and the quarantine, or in neither.

use std::{borrow::BorrowMut, slice, sync::Arc};

use bytes::Bytes;
use esker_db_postgres::{Error, OpenTransaction, TransactionMode};
use esker_events_api::{
    Address, Outcome, Progress, Reason,
    quarantine::{self, Destination, Held, address_key},
    versions,
};
use esker_nostr::{Event, EventFields, EventId, Filter};
use tokio_postgres::{Row, types::Type};

use super::{SharedState, WriteTurn, removals::SLICE, stored};
use crate::queries::{QueryExecutor, Source};

/// Deletes the events with these ids from the quarantine, and returns them in the order in which they were added.
const TAKE: &str = "WITH taken AS (DELETE FROM {schema}.event_quarantine WHERE id = ANY ($1) RETURNING cursor, id, json) \
    SELECT * FROM taken ORDER BY cursor";

/// Adds events to the case `$1`, from one array for each other column. An event that is in the quarantine already gets
/// this case and a new cursor.
const PUT: &str = "INSERT INTO {schema}.event_quarantine (case_number, time, id, address, owner, json) \
    SELECT $1, e.* FROM unnest($2, $3, $4, $5, $6) e \
    ON CONFLICT (id) DO UPDATE SET case_number = $1, cursor = DEFAULT";

/// Deletes the events of the case `$2` at the address `$1`, except for the newest `$3`.
const TRIM: &str = "DELETE FROM {schema}.event_quarantine WHERE id = ANY (ARRAY(SELECT id FROM {schema}.event_quarantine \
    WHERE address = $1 AND case_number + 0 = $2 ORDER BY time DESC, id OFFSET $3))";

/// Converts a row with the columns `cursor`, `id` and `json` into a `Held`, an event in the quarantine.
pub(crate) fn of_row(row: &Row) -> Held {
    let id = row.get::<_, &[u8]>(1).try_into().unwrap_or_default();
    Held::new(row.get(0), EventId(id), Bytes::copy_from_slice(row.get(2)))
}

impl SharedState {
    /// Moves stored events into a case, and returns their number.
    pub(crate) async fn hold(&self, case: i64, ids: Vec<EventId>) -> Result<u64, Error> {
        let filter = Filter::default().ids(ids);
        self.repeat_if_slow(|mode| self.hold_matching(case, filter.clone(), mode))
            .await
    }

    /// Moves the stored events that match the filter into a case, in one turn.
    async fn hold_matching(&self, case: i64, filter: Filter, mode: TransactionMode) -> Result<u64, Error> {
        let mut executor = QueryExecutor::new(self, Progress::new([filter]), None);
        let mut turn = self.turn_with(mode, None).await?;

        // Read the matches within the turn, in rounds of at most `SLICE`, and remove each from the store.
        let mut events = Vec::new();
        loop {
            let round = executor
                .run_round(&mut Source::Write(&mut turn.transaction), SLICE)
                .await?;
            for (seq, json) in round.events {
                let event = stored::parse(json)?;
                if quarantine::takes(&*event) {
                    turn.batch.remove(seq, Arc::clone(&event), Reason::Erased);
                    events.push(event);
                }
            }
            if !round.more {
                break;
            }
        }

        turn.put(case, &events).await?;
        turn.commit().await?;
        Ok(events.len() as u64)
    }

    /// Adds events to a case, without removing them from the store.
    pub(crate) async fn put(&self, case: i64, events: &[Arc<Event>]) -> Result<(), Error> {
        let put = |mode| async move {
            let mut turn = self.turn_with(mode, None).await?;
            turn.put(case, events).await?;
            turn.commit().await
        };
        self.repeat_if_slow(put).await
    }

    /// Takes events out of the quarantine, and returns their number. If the destination is the store, only the events
    /// that it accepts are counted.
    pub(crate) async fn release(&self, ids: &[EventId], to: Destination) -> Result<u64, Error> {
        self.repeat_if_slow(|mode| self.take_out(ids, to, mode)).await
    }

    /// Does the work of `release` in one turn.
    async fn take_out(&self, ids: &[EventId], to: Destination, mode: TransactionMode) -> Result<u64, Error> {
        let ids: Vec<&[u8]> = ids.iter().map(|id| &id.0[..]).collect();
        let mut turn = self.turn_with(mode, None).await?;
        let taken = turn.transaction.query(TAKE, &[(&ids, Type::BYTEA_ARRAY)]).await?;
        turn.must_commit = true;

        // A row whose JSON is damaged yields no event, and is dropped.
        let events: Vec<_> = taken
            .iter()
            .filter_map(|row| of_row(row).event())
            .map(Arc::new)
            .collect();

        let mut released = taken.len();
        match to {
            Destination::Store => {
                let outcomes = turn.insert(&events).await?;
                released = outcomes
                    .iter()
                    .filter(|outcome| **outcome == Outcome::Stored)
                    .count();
            }
            Destination::Case(case) => turn.put(case, &events).await?,
            // `Destination::Nowhere`: `TAKE` has deleted the events already.
            _ => {}
        }

        turn.commit().await?;
        Ok(released as u64)
    }
}

impl<T: BorrowMut<OpenTransaction> + Send> WriteTurn<'_, T> {
    /// Adds an old version, and drops the oldest at its address beyond the limit (STORE-Q06). It is written before the
    /// batch, so a later request in the same batch deletes it.
    pub(super) async fn put_version(&mut self, old: &Arc<Event>) -> Result<(), Error> {
        self.put(versions::CASE, slice::from_ref(old)).await?;
        let address = Address::of(old).map(|address| address_key(&address).to_vec());
        let kept = i64::from(versions::KEPT);
        let parameters = [
            (&address as _, Type::BYTEA),
            (&versions::CASE as _, Type::INT8),
            (&kept as _, Type::INT8),
        ];
        self.transaction.borrow_mut().query(TRIM, &parameters).await?;
        Ok(())
    }

    /// Inserts events into a case. One that is in the quarantine already moves to the end of this case.
    async fn put(&mut self, case: i64, events: &[Arc<Event>]) -> Result<(), Error> {
        // Only replaceable and addressable events have an address, which is stored as a hash.
        let events = || events.iter().filter(|event| quarantine::takes(&***event));
        let address = |event: &Event| Address::of(event).map(|address| address_key(&address).to_vec());
        let times: Vec<i64> = events().map(|event| event.created_at()).collect();
        let ids: Vec<Vec<u8>> = events().map(|event| event.id().0.into()).collect();
        let addresses: Vec<Option<Vec<u8>>> = events().map(|event| address(event)).collect();
        let owners: Vec<Vec<u8>> = events().map(|event| event.owner().0.into()).collect();
        let texts: Vec<&[u8]> = events().map(|event| &event.stored()[..]).collect();

        let parameters = [
            (&case as _, Type::INT8),
            (&times as _, Type::INT8_ARRAY),
            (&ids as _, Type::BYTEA_ARRAY),
            (&addresses as _, Type::BYTEA_ARRAY),
            (&owners as _, Type::BYTEA_ARRAY),
            (&texts as _, Type::BYTEA_ARRAY),
        ];
        self.transaction.borrow_mut().query(PUT, &parameters).await?;
        self.must_commit = true;
        Ok(())
    }
}
