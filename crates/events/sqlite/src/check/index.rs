//! The SQLite side of the integrity check that compares the index tables with the events.
//!
//! [`compare`](esker_events_api::check::compare) drives it through the trait [`Tables`]. It first reads all events and
//! rows in separate snapshots, so a difference is only a suspicion. It then has each *incomplete* event, which lacks a
//! row, and each *stray* row, which has no event, examined again in one transaction, and repaired if asked to.
//!
//! It knows only numbered tables of [`IndexRow`]s, so two structures are presented as further tables:
//!
//! - `EVENT_ROW` stands for the columns `kind` and `expires` of `esker_events`.
//! - `BY_TAG` stands for the [tag index](crate::tag_index), whose own type of row is [`Row`]. Rows that were not
//!   flushed when the check began are left out, because they may reach the file at any time.

use std::sync::Arc;

use bytes::Bytes;
use esker_db_sqlite::{
    Error as DatabaseError,
    rusqlite::{self, Connection, params},
};
use esker_events_api::{
    Check, Error,
    check::{Examined, Incomplete, IndexRow, Tables, forbidden},
    indexes::IndexStates,
    sums::SpanStart,
    vanish,
};
use esker_nostr::{Canonical, Event, EventFields as _, kind};

use crate::{
    SqliteStore,
    check::tags,
    damage, indexes, rows, sums,
    tag_index::{
        Row,
        compaction::Compactor,
        removed::Removed,
        rows::TagRows,
        segments::{SegmentCache, Segments},
        shards::{Shards, shard_of},
    },
    vanishing::Vanishing,
    view::newest_offset,
    writing::{SharedState, added::Added, facts::FileFacts, remove::fetch},
};

/// A read ends after this many events, or once their JSON has this many bytes.
const MAX_EVENTS_PER_READ: usize = 250;
const MAX_BYTES_PER_READ: usize = 4 << 20;
/// The memory of the check's own cache of directories.
const DIRECTORY_BYTES: u64 = 8 << 20;

/// The number of the table that stands for the columns `kind` and `expires` of an event's own row.
const EVENT_ROW: usize = rows::NAMES.len();

/// Reads the events after the `seq` `?1`. `damage::intact` verifies the first column against the second.
const NEXT_EVENTS: &str =
    "SELECT json, checksum, seq, kind, coalesce(expires, 0) FROM esker_events WHERE seq > ?1 ORDER BY seq";
/// Tests whether an event's own row has this kind and expiration. 0 stands for no expiration.
const HAS_EVENT_ROW: &str = "SELECT EXISTS (SELECT 1 FROM esker_events \
    WHERE seq = ?1 AND kind = ?2 AND coalesce(expires, 0) = ?3)";
/// Repairs those two columns.
const SET_EVENT_ROW: &str = "UPDATE esker_events SET kind = ?2, expires = nullif(?3, 0) WHERE seq = ?1";

/// The tables during one check.
pub(super) struct CheckedTables<'s> {
    store: &'s SqliteStore,
    checker: RowChecker,
}

/// Derives the rows that events should have, compares them with the file, and repairs it.
#[derive(Clone)]
struct RowChecker {
    shared: SharedState,
    /// How far each shard of the tag index was flushed when the check began.
    shards: Arc<Shards>,
    /// A separate cache, because the store's own may hold data from before the damage.
    segments: Arc<SegmentCache>,
}

/// The requests to vanish for which a row in `esker_vanishes` is expected. A request got one if it named the relay when it
/// arrived, and the relay's URL may have changed since.
#[derive(Clone, Copy)]
enum VanishRows {
    /// Those that name all relays, and so must have a row.
    Required,
    /// Those that would get a row with the present URLs.
    Likely,
    /// All of them, because each may have a row.
    Allowed,
}

impl<'s> CheckedTables<'s> {
    pub(super) async fn new(store: &'s SqliteStore) -> Result<Self, Error> {
        let shards = store.read_snapshot(Shards::read).await?;
        Ok(Self {
            store,
            checker: RowChecker {
                shared: store.shared.clone(),
                shards: Arc::new(shards),
                segments: Arc::new(SegmentCache::new(DIRECTORY_BYTES)),
            },
        })
    }
}

impl Tables for CheckedTables<'_> {
    const NAMES: &'static [&'static str] = &{
        let mut names = ["esker_events"; EVENT_ROW + 1];
        let mut table = 0;
        while table < EVENT_ROW {
            names[table] = rows::NAMES[table];
            table += 1;
        }
        names[rows::BY_TAG] = "the tag index";
        names
    };

    async fn newest(&self) -> Result<i64, Error> {
        self.store.read_snapshot(newest_offset).await
    }

    async fn events(&self, after: i64, check: Check) -> Result<Vec<Examined>, Error> {
        let checker = self.checker.clone();
        let read = move |sql: &Connection| checker.examine_events(sql, after, check);
        self.store.read_snapshot(read).await
    }

    fn compares(&self, row: &IndexRow) -> bool {
        self.checker.is_compared(row)
    }

    async fn rows(&self, table: usize, after: Option<IndexRow>) -> Result<Vec<IndexRow>, Error> {
        if table == EVENT_ROW {
            // These rows were read together with the events.
            return Ok(Vec::new());
        }
        let cache = Arc::clone(&self.checker.segments);
        let read = move |sql: &Connection| match table {
            rows::BY_TAG => tags::next(&Segments::read(sql, &cache)?, after),
            _ => rows::next(sql, table, after),
        };
        self.store.read_snapshot(read).await
    }

    async fn incomplete(&self, seqs: Vec<i64>, repair: bool) -> Result<Vec<Incomplete>, Error> {
        let checker = self.checker.clone();
        let work = move |sql: &Connection| {
            let incomplete = seqs.iter().map(|seq| checker.find_missing(sql, *seq));
            let incomplete: Vec<_> = incomplete
                .filter_map(Result::transpose)
                .collect::<Result<_, _>>()?;
            if repair {
                checker.insert(sql, incomplete.iter().flat_map(|event| &event.missing))?;
            }
            Ok(incomplete)
        };
        self.store.read_or_write(repair, work).await
    }

    async fn stray(&self, rows: Vec<IndexRow>, repair: bool) -> Result<Vec<IndexRow>, Error> {
        let checker = self.checker.clone();
        let work = move |sql: &Connection| checker.find_stray(sql, rows, repair);
        self.store.read_or_write(repair, work).await
    }

    async fn sums(&self, start: SpanStart, repair: bool) -> Result<(Vec<String>, Option<SpanStart>), Error> {
        let work = move |sql: &Connection| sums::check(sql, start, repair);
        self.store.read_or_write(repair, work).await
    }
}

impl RowChecker {
    /// Returns `false` for a row of the tag index that was not flushed when the check began.
    fn is_compared(&self, row: &IndexRow) -> bool {
        let [tag, ..] = row.columns;
        row.table != rows::BY_TAG || row.seq <= self.shards.complete_to[shard_of(tag)]
    }

    /// All rows of an event, including those that are not flushed yet.
    ///
    /// `indexes` says which optional indexes cover the event.
    fn expected_rows(
        &self,
        indexes: &IndexStates,
        event: &Event,
        seq: i64,
        vanish_rows: VanishRows,
    ) -> Vec<IndexRow> {
        let has_vanish_row = match vanish_rows {
            VanishRows::Required => vanish::names_all_relays(event),
            VanishRows::Likely => vanish::honours(event, &self.shared.options.relay_urls),
            VanishRows::Allowed => event.kind() == kind::VANISH,
        };
        let secret = self.shared.secret;
        let mut rows = rows::of(event, seq, secret, has_vanish_row);
        rows.extend(
            TagRows::of(event, seq, secret, indexes)
                .rows()
                .map(Row::to_index_row),
        );
        rows.push(expected_event_row(event, seq));
        rows
    }

    /// Reads the next events after the `seq` `after`, each with the rows that it should have.
    fn examine_events(
        &self,
        sql: &Connection,
        after: i64,
        check: Check,
    ) -> Result<Vec<Examined>, DatabaseError> {
        let vanishing = Vanishing::read(sql)?;
        let indexes = indexes::read(sql)?;
        let mut facts = FileFacts {
            sql,
            segments: &Segments::read(sql, &self.segments)?,
            secret: self.shared.secret,
            vanishing,
            memtable: &self.shared.memtable,
            added: &Added::default(),
            cached_version: None,
        };

        let mut statement = sql.prepare_cached(NEXT_EVENTS)?;
        let mut found = statement.query([after])?;
        let mut events = Vec::new();
        let mut bytes = 0;
        while events.len() < MAX_EVENTS_PER_READ
            && bytes < MAX_BYTES_PER_READ
            && let Some(row) = found.next()?
        {
            let own = read_event_row(row)?;
            // If the checksum is wrong, this records the damage and returns `None`. `Examined` then gets no bytes,
            // and reports the event as damaged.
            let json = damage::intact(row, own.seq, self.shared.memtable.damage());
            bytes += json.map_or(0, <[u8]>::len);

            let mut examined = Examined::new(own, Bytes::copy_from_slice(json.unwrap_or_default()), check);
            if let Some(event) = &examined.event {
                let mut rows = self.expected_rows(&indexes, event, own.seq, VanishRows::Likely);
                rows.retain(|row| self.is_compared(row));
                examined.rows = Some(rows);

                // Look for an event that should not be stored, because it was deleted or superseded. A request to
                // vanish hides its events first and deletes them later, so a hidden event is no fault.
                if !vanishing.hides(sql, own.seq, Canonical::new(event.json()))? {
                    let forbidden = forbidden(event, &mut facts)?;
                    examined.forbid(forbidden);
                }
            }
            events.push(examined);
        }
        Ok(events)
    }

    /// Returns the rows that an event lacks, or `None` if the event is gone or damaged.
    fn find_missing(&self, sql: &Connection, seq: i64) -> Result<Option<Incomplete>, DatabaseError> {
        let Some(event) = intact_event(sql, seq)? else {
            return Ok(None);
        };

        let segments = Segments::read(sql, &self.segments)?;
        let mut missing = Vec::new();
        for row in self.expected_rows(&indexes::read(sql)?, &event, seq, VanishRows::Required) {
            if self.is_compared(&row) && !exists(&segments, &row)? {
                missing.push(row);
            }
        }
        Ok(Some(Incomplete {
            seq,
            id: event.id(),
            missing,
        }))
    }

    /// Returns those of `rows` that still exist and belong to no stored event. With `repair`, it deletes them.
    fn find_stray(
        &self,
        sql: &Connection,
        mut rows: Vec<IndexRow>,
        repair: bool,
    ) -> Result<Vec<IndexRow>, DatabaseError> {
        let mut removed = Removed::new(sql, newest_offset(sql)?);
        let segments = Segments::read(sql, &self.segments)?;

        // A backfill adds the rows of a new optional index to older events. A row is right if it fits either the
        // recorded progress of the backfills, or the state after they have all finished (`built_after(0)`).
        let indexes = indexes::read(sql)?;
        let indexes = [indexes.built_after(0), indexes];

        let mut stray = Vec::new();
        let mut replacements = Vec::new();
        rows.sort_unstable_by_key(|row| row.seq);
        for rows in rows.chunk_by(|a, b| a.seq == b.seq) {
            let seq = rows[0].seq;
            let event = intact_event(sql, seq)?;

            let rows_under = |indexes| {
                event
                    .iter()
                    .flat_map(move |event| self.expected_rows(indexes, event, seq, VanishRows::Allowed))
            };
            let expected: Vec<IndexRow> = indexes.iter().flat_map(rows_under).collect();

            for row in rows.iter().filter(|row| !expected.contains(row)) {
                if is_confirmed_stray(&segments, &mut removed, row)? {
                    stray.push(*row);
                    replacements.extend(displaced_by(row, &expected));
                }
            }
        }

        if repair {
            self.delete(sql, &stray)?;
            self.insert(sql, &replacements)?;
        }
        Ok(stray)
    }

    /// Adds missing rows. Those of the tag index are collected in `tag_rows`, and written as new segments.
    fn insert<'r>(
        &self,
        sql: &Connection,
        rows: impl IntoIterator<Item = &'r IndexRow>,
    ) -> Result<(), DatabaseError> {
        let mut tag_rows = Vec::new();
        for row in rows {
            let [kind, expires, ..] = row.columns;
            match row.table {
                rows::BY_TAG => tag_rows.push(Row::of_index_row(row)),
                EVENT_ROW => drop(
                    sql.prepare_cached(SET_EVENT_ROW)?
                        .execute(params![row.seq, kind, expires])?,
                ),
                _ => rows::insert(sql, row)?,
            }
        }
        self.compactor(sql)?.add_all(tag_rows)
    }

    /// Deletes stray rows.
    fn delete(&self, sql: &Connection, rows: &[IndexRow]) -> Result<(), DatabaseError> {
        rows.iter().try_for_each(|row| rows::delete(sql, row))?;

        // Segments are immutable, so each shard of the tag index is rewritten without its stray rows.
        let tag_rows = rows.iter().filter(|row| row.table == rows::BY_TAG);
        let mut tag_rows: Vec<Row> = tag_rows.map(Row::of_index_row).collect();
        tag_rows.sort_unstable();
        let mut compactor = self.compactor(sql)?;
        let mut shards = tag_rows.chunk_by(|a, b| shard_of(a.tag) == shard_of(b.tag));
        shards.try_for_each(|rows| compactor.rewrite(shard_of(rows[0].tag), rows))
    }

    fn compactor<'c>(&'c self, sql: &'c Connection) -> Result<Compactor<'c>, DatabaseError> {
        Compactor::new(sql, &self.segments, self.shared.options.clock.now())
    }
}

/// Returns `true` if a row that no stored event needs still exists, and has no other reason to. Its event may have been
/// removed or indexed again since the row was read.
fn is_confirmed_stray(
    segments: &Segments<'_>,
    removed: &mut Removed<'_>,
    row: &IndexRow,
) -> Result<bool, DatabaseError> {
    Ok(match row.table {
        // The tag rows of a removed event rightly stay in their segments until a compaction.
        rows::BY_TAG => !removed.has(row.seq)? && tags::find(segments, row)? == Some(Row::of_index_row(row)),
        // A damaged request to delete or vanish keeps its rows after it was set aside, so that it still blocks the
        // events that it names.
        rows::DELETIONS | rows::VANISHES if damage::is_kept_request(segments.sql, row.seq)? => false,
        _ => exists(segments, row)?,
    })
}

/// Returns the expected row that a compaction may have dropped in favour of a stray one, because it keeps only one tag
/// row with the same [identity](Row::identity).
fn displaced_by(stray: &IndexRow, expected: &[IndexRow]) -> Option<IndexRow> {
    if stray.table != rows::BY_TAG {
        return None;
    }
    let identity = Row::of_index_row(stray).identity();
    expected
        .iter()
        .find(|row| row.table == rows::BY_TAG && Row::of_index_row(row).identity() == identity)
        .copied()
}

/// A stored event, unless its JSON is damaged.
fn intact_event(sql: &Connection, seq: i64) -> Result<Option<Event>, DatabaseError> {
    Ok(fetch(sql, seq)?.and_then(|json| Event::from_canonical(json).ok()))
}

/// Decodes the `EVENT_ROW` of a row of [`NEXT_EVENTS`].
fn read_event_row(row: &rusqlite::Row<'_>) -> Result<IndexRow, DatabaseError> {
    let seq = row.get(2)?;
    let kind = row.get(3)?;
    let expires = row.get(4)?;
    Ok(IndexRow::new(EVENT_ROW, seq, [kind, expires]))
}

fn expected_event_row(event: &Event, seq: i64) -> IndexRow {
    let expires = event.expiration().unwrap_or_default();
    IndexRow::new(EVENT_ROW, seq, [event.kind().into(), expires])
}

/// Returns `true` if the file has this row, whichever table it belongs to.
fn exists(segments: &Segments<'_>, row: &IndexRow) -> Result<bool, DatabaseError> {
    let [kind, expires, ..] = row.columns;
    match row.table {
        rows::BY_TAG => tags::exists(segments, row),
        EVENT_ROW => Ok(segments
            .sql
            .prepare_cached(HAS_EVENT_ROW)?
            .query_row(params![row.seq, kind, expires], |row| row.get(0))?),
        _ => rows::exists(segments.sql, row),
    }
}
