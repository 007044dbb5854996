//! Reads that respect the audiences of events (STORE-A04).
//!
//! `writing/audience_assignment.rs` sets the audiences. The removal of an event records its room, or that it was
//! public, so that later replies to the event get the same audience.
//!
//! A process scans each index as one range until it learns that the store has audiences, and from then on as two
//! halves. Every statement that reads index keys also reports whether the store has audiences, and a query that learns
//! it that way repeats its latest round.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use esker_db_postgres::{Error as DatabaseError, Planner};
use esker_events_api::{
    BoxFuture, Detail, Error, Outline, Page, Query, Reconcile,
    audience::{Audiences, CountPage, PendingMoves, Reaches},
};
use esker_nostr::{
    EventId,
    negentropy::{Answer, Item},
};
use tokio_postgres::{Row, types::Type};

use crate::{PostgresStore, log, shared::SharedState, store::error, sums};

/// Selects each of the ids `$1` that was removed from a room, with the room of its newest such removal. Ordering by
/// `seq + 0` keeps PostgreSQL from scanning the index on `seq` instead of looking up the id.
pub(crate) const REMOVED: &str = "SELECT p.id, r.room FROM unnest($1) p (id) CROSS JOIN LATERAL (\
    SELECT room FROM {schema}.event_removals x WHERE x.id = p.id AND x.room IS NOT NULL ORDER BY x.seq + 0 DESC LIMIT 1) r";

/// Parses the rows of [`REMOVED`].
pub(crate) fn rooms(rows: &[Row]) -> Vec<(EventId, String)> {
    let room = |row: &Row| {
        let id = EventId(row.get::<_, &[u8]>(0).try_into().ok()?);
        Some((id, String::from_utf8_lossy(row.get(1)).into_owned()))
    };
    rows.iter().filter_map(room).collect()
}

/// Those of the ids `$1` whose events were public when they were last removed.
pub(crate) const REMOVED_IN_PUBLIC: &str = "SELECT p.id FROM unnest($1) p (id) CROSS JOIN LATERAL (\
    SELECT was_public FROM {schema}.event_removals x WHERE x.id = p.id AND x.was_public IS NOT NULL \
    ORDER BY x.seq + 0 DESC LIMIT 1) r WHERE r.was_public";

/// The ids in the first column of some rows.
pub(crate) fn event_ids(rows: &[Row]) -> Vec<EventId> {
    let id = |row: &Row| row.get::<_, &[u8]>(0).try_into().ok().map(EventId);
    rows.iter().filter_map(id).collect()
}

impl SharedState {
    /// Returns `true` once this handle knows that the store has audiences.
    pub(crate) fn knows_audiences(&self) -> bool {
        self.has_audiences.load(SeqCst)
    }

    /// Remembers that the server has reported audiences. A store never loses them again.
    pub(crate) fn note_audiences(&self, has_audiences: bool) {
        if has_audiences && !self.knows_audiences() {
            self.has_audiences.store(true, SeqCst);
        }
    }

    /// Asks the server whether the store has audiences.
    pub(crate) async fn read_audiences(&self) -> Result<bool, DatabaseError> {
        let rows = log::read_row(&self.database, "SELECT has_audiences FROM {schema}.event_log").await?;
        let has_audiences = log::only_row(&rows)?.get(0);
        self.note_audiences(has_audiences);
        Ok(has_audiences)
    }
}

impl Audiences for PostgresStore {
    fn assign(&self, lacking: PendingMoves) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |shared| async move { shared.assign(&lacking).await })
    }

    fn tidy(&self) -> BoxFuture<'_, Result<(), Error>> {
        // The moved events have left their spans of sums, so merge the spans that became short.
        self.write(move |shared| async move { shared.join_sums().await })
    }

    fn are_assigned(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move { self.shared.read_audiences().await.map_err(error) })
    }

    fn of_removed(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<(EventId, String)>, Error>> {
        Box::pin(async move {
            let ids: Vec<&[u8]> = ids.iter().map(|id| &id.0[..]).collect();
            let parameters = [(&ids as _, Type::BYTEA_ARRAY)];
            let rows = self
                .database()
                .read_planned(Planner::ByIndex, Duration::MAX, REMOVED, &parameters);
            Ok(rooms(&rows.await.map_err(error)?))
        })
    }

    fn removed_in_public(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<EventId>, Error>> {
        Box::pin(async move {
            let ids: Vec<&[u8]> = ids.iter().map(|id| &id.0[..]).collect();
            let parameters = [(&ids as _, Type::BYTEA_ARRAY)];
            let rows =
                self.database()
                    .read_planned(Planner::ByIndex, Duration::MAX, REMOVED_IN_PUBLIC, &parameters);
            Ok(event_ids(&rows.await.map_err(error)?))
        })
    }

    fn page_within(&self, query: Query, reach: Reaches) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(self.read_page(query, reach))
    }

    fn outline_within(
        &self,
        query: Query,
        reach: Reaches,
        detail: Detail,
    ) -> BoxFuture<'_, Result<Outline, Error>> {
        Box::pin(self.read_outline(query, reach, detail))
    }

    fn count_public(&self, query: Query) -> BoxFuture<'_, Result<CountPage, Error>> {
        Box::pin(async move {
            let with_rooms = false;
            let (count, as_of) = self.count_all(query.filters, with_rooms).await?;
            Ok(CountPage {
                count,
                next: None,
                as_of,
            })
        })
    }

    fn reconcile_public(&self, step: Reconcile, others: Vec<Item>) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move {
            let answer =
                sums::reconciliation::answer(self.database(), &step, others, self.expired_by()).await;
            // The outer error is the database's, and the inner one is the reconciliation's.
            Ok(answer.map_err(error)??)
        })
    }
}
