//! Implements `Audiences` for the SQLite store: queries that are limited to public events or to certain rooms
//! (STORE-A04).
//!
//! `writing/audience_assignment.rs` sets the audiences. A reply inherits the room of its parent, even a removed one, so
//! the change log's removals record rooms.

use bytes::Bytes;
use esker_db_sqlite::{
    Error as DatabaseError, Priority, Savepoint,
    rusqlite::{Connection, OptionalExtension as _},
};
use esker_events_api::{
    BoxFuture, Detail, Error, Outline, Page, Progress, Query, Reconcile,
    audience::{Audiences, CountPage, PendingMoves, Reach, Reaches},
};
use esker_nostr::{
    EventId,
    negentropy::{Answer, Item},
};

use crate::{
    SqliteStore,
    queries::{
        PageResult, Take,
        sinks::{Count, OutlineSink},
    },
    store::error,
};

/// The room from which the event `?1` was last removed.
pub(crate) const REMOVED: &str =
    "SELECT room FROM esker_event_removals WHERE id = ?1 AND room IS NOT NULL ORDER BY seq DESC LIMIT 1";

/// Whether the event `?1` was public when it was last removed.
pub(crate) const WAS_PUBLIC: &str = "SELECT was_public FROM esker_event_removals \
    WHERE id = ?1 AND was_public IS NOT NULL ORDER BY seq DESC LIMIT 1";

/// Returns `true` if the store assigns audiences to its events.
pub(crate) fn are_assigned(sql: &Connection) -> Result<bool, DatabaseError> {
    let mut statement = sql.prepare_cached("SELECT has_audiences FROM esker_event_store")?;
    Ok(statement.query_row([], |row| row.get(0))?)
}

/// Makes the store assign audiences from this write on.
pub(crate) fn switch_on(sql: &Connection) -> Result<(), DatabaseError> {
    sql.execute(
        "UPDATE esker_event_store SET has_audiences = 1 WHERE NOT has_audiences",
        [],
    )?;
    Ok(())
}

/// Returns the room of each of these events that was removed from one.
pub(crate) fn of_removed(sql: &Connection, ids: &[EventId]) -> Result<Vec<(EventId, String)>, DatabaseError> {
    let mut statement = sql.prepare_cached(REMOVED)?;
    let mut rooms = Vec::new();
    for id in ids {
        let room = statement.query_row([id.0], |row| row.get(0)).optional()?;
        rooms.extend(room.map(|room| (*id, room)));
    }
    Ok(rooms)
}

/// Returns the ids of the events that were public when they were last removed.
pub(crate) fn removed_in_public(sql: &Connection, ids: &[EventId]) -> Result<Vec<EventId>, DatabaseError> {
    let mut statement = sql.prepare_cached(WAS_PUBLIC)?;
    let mut public = Vec::new();
    for id in ids {
        let was_public: Option<bool> = statement.query_row([id.0], |row| row.get(0)).optional()?;
        if was_public == Some(true) {
            public.push(*id);
        }
    }
    Ok(public)
}

impl SqliteStore {
    /// Counts a part of a query's result, with or without the events of rooms.
    pub(crate) async fn count_within(&self, query: Query, with_rooms: bool) -> Result<CountPage, Error> {
        // An index alone can often count a single filter that names only kinds and times, which `plain` tests for.
        if query.cursor.is_none()
            && let Some(filter) = Progress::plain(&query.filters)
            && let Some((counted, as_of)) = self.fast_count(filter, &query.filters, with_rooms).await?
        {
            return Ok(CountPage {
                count: counted,
                next: None,
                as_of,
            });
        }

        let reach = if with_rooms {
            Reaches::default()
        } else {
            Reach::PUBLIC.for_each(&query.filters)
        };
        let PageResult {
            sink: Count(count),
            next,
            as_of,
        } = self.read_page_within(query, reach, Count(0)).await?;
        Ok(CountPage { count, next, as_of })
    }
}

impl Audiences for SqliteStore {
    fn assign(&self, lacking: PendingMoves) -> BoxFuture<'_, Result<(), Error>> {
        let store = self.clone();

        let write = move |savepoint: &mut Savepoint<'_>| {
            switch_on(savepoint.connection())?;
            store
                .insert_and_move_to_rooms(savepoint, &[], &lacking, Priority::Bulk)
                .map(drop)
        };
        Box::pin(async move { self.database.write(write).await.map_err(error) })
    }

    fn tidy(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // Events that move into rooms leave their spans of sums short, so join adjacent ones. They also leave dead
            // rows in the tag index, so purge those, without a limit on their age or number.
            let join = |savepoint: &mut Savepoint<'_>| crate::sums::join(savepoint.connection());
            self.database.write(join).await.map_err(error)?;
            self.purge_tag_rows(i64::MAX, usize::MAX).await.map_err(error)
        })
    }

    fn are_assigned(&self) -> BoxFuture<'_, Result<bool, Error>> {
        self.read_snapshot(are_assigned)
    }

    fn of_removed(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<(EventId, String)>, Error>> {
        self.read_snapshot(move |sql| of_removed(sql, &ids))
    }

    fn removed_in_public(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<EventId>, Error>> {
        self.read_snapshot(move |sql| removed_in_public(sql, &ids))
    }

    fn page_within(&self, query: Query, reach: Reaches) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(async move {
            let limits = query.limits;
            let mut bytes = 0;
            let take = move |found: &mut Vec<(i64, Bytes)>, seq, event: Bytes| {
                let size = event.len();
                let full = found.len() >= limits.events || bytes + size > limits.bytes;
                // A page takes its first event whatever its size, so that the query makes progress.
                if full && !found.is_empty() {
                    return Take::Full;
                }

                bytes += size;
                found.push((seq, event));
                if found.len() >= limits.events {
                    Take::Enough
                } else {
                    Take::More
                }
            };

            // The sink is a pair of the collected events and the closure that adds to them.
            let PageResult {
                sink: (found, _),
                next,
                as_of,
            } = self.read_page_within(query, reach, (Vec::new(), take)).await?;
            let (offsets, events) = found.into_iter().unzip();
            Ok(Page {
                events,
                offsets,
                as_of,
                next,
            })
        })
    }

    /// Like `page_within`, but returns only the `detail` of each match. That is much smaller than an event, so one
    /// outline holds the matches of up to `Outline::PAGES` pages.
    fn outline_within(
        &self,
        query: Query,
        reach: Reaches,
        detail: Detail,
    ) -> BoxFuture<'_, Result<Outline, Error>> {
        Box::pin(async move {
            let sink = OutlineSink {
                outline: Outline::new(&query.filters, detail),
                most: query.limits.events.saturating_mul(Outline::PAGES),
            };
            let PageResult {
                sink: OutlineSink { mut outline, .. },
                next,
                as_of,
            } = self.read_page_within(query, reach, sink).await?;
            outline.next = next;
            outline.as_of = as_of;
            Ok(outline)
        })
    }

    fn count_public(&self, query: Query) -> BoxFuture<'_, Result<CountPage, Error>> {
        let with_rooms = false;
        Box::pin(self.count_within(query, with_rooms))
    }

    fn reconcile_public(&self, step: Reconcile, others: Vec<Item>) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(self.answer_reconciliation(step, others))
    }
}
