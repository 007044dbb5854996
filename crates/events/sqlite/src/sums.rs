//! Keeps the [sums of ids](sums) in the table `esker_event_sums` (STORE-N02).
//!
//! The first span is never deleted, so an empty table means that the sums are not built yet. Each write changes the
//! rows of the spans that it touches.
//!
//! The indexes of events store an id as `id_order`, which is a [`SpanStart::id_prefix`] with all bits inverted, and
//! `id_rest`, the remaining bytes.

mod reconciliation;

use std::time::Duration;

use esker_db_sqlite::{
    Database, Error as DatabaseError, Savepoint, Snapshot,
    rusqlite::{Connection, OptionalExtension, Row, params},
};
use esker_events_api::sums::{
    self, FIRST, PRIVATE, SPAN_MAX, SpanEvents, SpanStart, SpanSum, SumChanges, cut_span,
};
use esker_nostr::negentropy::{ITEMS_PER_RUN, Item, Sum};

use crate::columns::blob;

/// The span that contains a position.
const SPAN_AT: &str = "SELECT time, id_prefix, events, total, private_events, private_total FROM esker_event_sums \
    WHERE (time, id_prefix) <= (?1, ?2) ORDER BY time DESC, id_prefix DESC LIMIT 1";
/// The start of the first span after a position.
const NEXT_START: &str = "SELECT time, id_prefix FROM esker_event_sums \
    WHERE (time, id_prefix) > (?1, ?2) ORDER BY time, id_prefix LIMIT 1";
const PUT: &str = "INSERT OR REPLACE INTO esker_event_sums \
    (time, id_prefix, events, total, private_events, private_total) VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
const DELETE: &str = "DELETE FROM esker_event_sums WHERE time = ?1 AND id_prefix = ?2";
/// At most `?3` spans, from a position on.
const SPANS_FROM: &str = "SELECT time, id_prefix, events, total, private_events, private_total FROM esker_event_sums \
    WHERE (time, id_prefix) >= (?1, ?2) ORDER BY time, id_prefix LIMIT ?3";
const ALL_SPANS: &str = "SELECT time, id_prefix, events, total, private_events, private_total FROM esker_event_sums ORDER BY time, id_prefix";

/// The ids from the position (`?1`, `?2`) up to, but not including, (`?3`, `?4`), in no order. Each position is a time
/// and an `id_order`, which is larger for lower ids, so its comparisons are reversed. The three parts are the rest of
/// the first second, the seconds in between, and the beginning of the last second.
const IDS: &str = "SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time = ?1 AND id_order <= ?2 \
    UNION ALL SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time > ?1 AND time < ?3 \
    UNION ALL SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time = ?3 AND id_order > ?4";
/// Like `IDS`, for two bounds in the same second. `time <= ?3` only keeps the parameters the same.
const IDS_OF_A_SECOND: &str = "SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time = ?1 AND id_order <= ?2 AND id_order > ?4 AND time <= ?3";

/// The ids of a kind between two times. `CROSS JOIN` makes SQLite scan the index by kind, and look up each match in the
/// index by time.
pub(crate) const OF_KIND: &str = "SELECT t.time, t.id_order, t.id_rest FROM esker_events_by_kind k \
    CROSS JOIN esker_events_by_time t USING (time, id_order, seq) WHERE k.kind = ?1 AND k.time BETWEEN ?2 AND ?3";

/// Adds a write's changes to the sums. The write's index rows must be up to date, because cutting a large span
/// reads them.
pub(crate) fn write(sql: &Connection, changes: &SumChanges) -> Result<(), DatabaseError> {
    let mut changes = changes.iter().peekable();
    while let Some((key, change)) = changes.next() {
        let Some((start, sum)) = sql
            .prepare_cached(SPAN_AT)?
            .query_row(params![key.time, key.id_prefix], read_span)
            .optional()?
        else {
            // The sums are not built yet.
            return Ok(());
        };
        let next = sql
            .prepare_cached(NEXT_START)?
            .query_row(params![start.time, start.id_prefix], read_start)
            .optional()?;
        let end = next.unwrap_or(Item::END.into());

        // The changes are sorted, so all those of this span are applied together.
        let mut sum = sum + change;
        while let Some((_, change)) = changes.next_if(|(key, _)| *key < end) {
            sum = sum + change;
        }

        // Cut a span that has grown too large, and delete an empty one unless it is the first. The newest span, which
        // has no `next`, is cut into full spans and a remainder, because new events arrive at its end.
        if sum.all.count > SPAN_MAX {
            for span in cut_span(start, read_events(sql, start, end)?, next.is_none()) {
                put(sql, span)?;
            }
        } else if sum.all.count == 0 && start != Item::START.into() {
            sql.prepare_cached(DELETE)?
                .execute(params![start.time, start.id_prefix])?;
        } else {
            put(sql, (start, sum))?;
        }
    }
    Ok(())
}

/// Merges adjacent spans that fit into one, as they do after losing many events.
pub(crate) fn join(sql: &Connection) -> Result<(), DatabaseError> {
    let spans: Result<Vec<_>, _> = sql.prepare(ALL_SPANS)?.query_map([], read_span)?.collect();
    let (grown, gone) = sums::join(spans?);
    for start in gone {
        sql.prepare_cached(DELETE)?
            .execute(params![start.time, start.id_prefix])?;
    }
    grown.into_iter().try_for_each(|span| put(sql, span))
}

/// The number of spans that one call of [`check`] covers.
const SPANS_PER_CHECK: usize = 20;

/// Compares a page of spans with their events, beginning at `start`. With `repair`, it rewrites the wrong
/// ones. Returns the problems, and the start of the next page.
pub(crate) fn check(
    sql: &Connection,
    start: SpanStart,
    repair: bool,
) -> Result<(Vec<String>, Option<SpanStart>), DatabaseError> {
    let mut statement = sql.prepare_cached(SPANS_FROM)?;
    // One extra span is read. Its start ends this page's last span, and begins the next page.
    let limit = i64::try_from(SPANS_PER_CHECK + 1).unwrap_or(i64::MAX);
    let found = statement.query_map(params![start.time, start.id_prefix, limit], read_span)?;
    let mut spans: Vec<_> = found.collect::<Result<_, _>>()?;
    let next = (spans.len() > SPANS_PER_CHECK).then(|| spans.remove(SPANS_PER_CHECK).0);
    // A missing first span is checked as an empty one, so that a repair can restore it.
    if start == FIRST && spans.first().is_none_or(|(first, _)| *first != FIRST) {
        spans.insert(0, (FIRST, SpanSum::default()));
    }

    let mut problems = Vec::new();
    for (index, (start, sum)) in spans.iter().enumerate() {
        let end = spans.get(index + 1).map(|(start, _)| *start).or(next);
        let mut events = read_events(sql, *start, end.unwrap_or(Item::END.into()))?;
        let Some(problem) = sums::problem(*start, sum, &mut events) else {
            continue;
        };
        problems.push(problem);
        if repair {
            for span in cut_span(*start, events, end.is_none()) {
                put(sql, span)?;
            }
        }
    }
    Ok((problems, next))
}

/// Builds the sums of a file that has none, because an older version wrote it.
pub(crate) async fn ensure_built(database: &Database) -> Result<(), DatabaseError> {
    let found = database.read(Duration::MAX, |snapshot: &mut Snapshot<'_>| {
        is_built(snapshot.connection())
    });
    match found.await {
        Ok(false) => {}
        // The store must still open, so that its events can be rescued.
        Err(error) if error.is_damage() => return Ok(()),
        // The sums exist, or the read has failed for another reason.
        built => return built.map(drop),
    }

    let built = database.write(|savepoint: &mut Savepoint<'_>| build(savepoint.connection()));
    match built.await {
        // The next process that opens the file for writing builds the sums.
        Err(DatabaseError::ReadOnly) => Ok(()),
        other => other,
    }
}

/// Computes all spans from the index by time.
fn build(sql: &Connection) -> Result<(), DatabaseError> {
    // Another process may have done it in the meantime.
    if is_built(sql)? {
        return Ok(());
    }

    // The events are read in chunks of about 100 spans, to limit memory use. A chunk never splits a second.
    let mut chunk_end =
        sql.prepare("SELECT time FROM esker_events_by_time WHERE time > ?1 ORDER BY time LIMIT 1 OFFSET ?2")?;
    let chunk_events = i64::try_from(100 * ITEMS_PER_RUN).unwrap_or(i64::MAX);
    let mut start = Item::START;
    while start < Item::END {
        let end = chunk_end
            .query_row(params![start.time, chunk_events], |row| row.get(0))
            .optional()?;
        let end = end.map_or(Item::END, Item::at);
        let in_full_spans = true;
        for span in cut_span(
            start.into(),
            read_events(sql, start.into(), end.into())?,
            in_full_spans,
        ) {
            put(sql, span)?;
        }
        start = end;
    }
    Ok(())
}

fn is_built(sql: &Connection) -> Result<bool, DatabaseError> {
    let is_built = "SELECT EXISTS (SELECT 1 FROM esker_event_sums)";
    Ok(sql.query_row(is_built, [], |row| row.get(0))?)
}

/// Inserts or replaces the row of a span.
fn put(
    sql: &Connection,
    (start, SpanSum { all, private }): (SpanStart, SpanSum),
) -> Result<(), DatabaseError> {
    sql.prepare_cached(PUT)?.execute(params![
        start.time,
        start.id_prefix,
        all.count,
        all.total(),
        private.count,
        private.total()
    ])?;
    Ok(())
}

fn read_start(row: &Row<'_>) -> Result<SpanStart, esker_db_sqlite::rusqlite::Error> {
    Ok(SpanStart {
        time: row.get(0)?,
        id_prefix: row.get(1)?,
    })
}

fn read_span(row: &Row<'_>) -> Result<(SpanStart, SpanSum), esker_db_sqlite::rusqlite::Error> {
    let sum = SpanSum {
        all: Sum::from_parts(row.get(2)?, &row.get(3)?),
        private: Sum::from_parts(row.get(4)?, &row.get(5)?),
    };
    Ok((read_start(row)?, sum))
}

/// Reads the events from `start` up to, but not including, `end`.
fn read_events(sql: &Connection, start: SpanStart, end: SpanStart) -> Result<SpanEvents, DatabaseError> {
    let statement = if start.time == end.time {
        IDS_OF_A_SECOND
    } else {
        IDS
    };
    let mut statement = sql.prepare_cached(statement)?;
    let mut rows = statement.query(params![start.time, !start.id_prefix, end.time, !end.id_prefix])?;

    let mut events = SpanEvents::default();
    while let Some(row) = rows.next()? {
        events.all.push(read_item(row)?);
    }
    for kind in PRIVATE {
        collect_kind(sql, kind, (start.time, end.time), &mut events.private)?;
    }
    Ok(events)
}

/// Adds the events of a kind between two times, both included.
fn collect_kind(
    sql: &Connection,
    kind: u16,
    (since, until): (i64, i64),
    items: &mut Vec<Item>,
) -> Result<(), DatabaseError> {
    let mut statement = sql.prepare_cached(OF_KIND)?;
    let mut rows = statement.query(params![kind, since, until])?;
    while let Some(row) = rows.next()? {
        items.push(read_item(row)?);
    }
    Ok(())
}

/// Reads a row with the columns `time`, `id_order` and `id_rest`.
fn read_item(row: &Row<'_>) -> Result<Item, DatabaseError> {
    Ok(Item {
        time: row.get(0)?,
        id: sums::id(row.get(1)?, blob(row, 2)?),
    })
}
