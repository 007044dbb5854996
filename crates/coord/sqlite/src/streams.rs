//! Streams: their events, the offset counters, and the saved offsets of consumers (CS-*).
//!
//! All streams share one table, whose key combines the stream's id and the offset: see [`event_key`]. The column `key`
//! is unrelated: it is an optional text that the publisher gives an event.

pub(crate) mod consumer_status;
pub(crate) mod consumers;
mod engine;

use std::ops::RangeInclusive;

use esker_coord_api::{
    Budget, LocalName, Name, NewEvent, Payload, ReadFrom, SavedOffset, StreamEvent, channels,
};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::{Error, Savepoint};

/// The number of bits for the offset in an event's key. They allow 10^12 events in each of 8 million streams.
/// One integer key keeps the events in reading order and makes appends cheap.
const OFFSET_BITS: u32 = 40;
pub(crate) const MAX_OFFSET: i64 = (1 << OFFSET_BITS) - 1;
const MAX_STREAM_ID: i64 = i64::MAX >> OFFSET_BITS;

pub(crate) const ADVANCE: &str =
    "UPDATE esker_streams SET last_offset = last_offset + ?2 WHERE name = ?1 RETURNING id, last_offset";
const ADD: &str = "INSERT INTO esker_streams (name) VALUES (?1)";
pub(crate) const INSERT: &str =
    "INSERT INTO esker_stream_events (stream_and_offset, created_at, key, payload) VALUES (?1, ?2, ?3, ?4)";
pub(crate) const FIND: &str = "SELECT id FROM esker_streams WHERE name = ?1";
pub(crate) const NEWEST: &str = "SELECT id, last_offset FROM esker_streams WHERE name = ?1";
pub(crate) const READ: &str = "SELECT stream_and_offset, created_at, key, payload FROM esker_stream_events \
     WHERE stream_and_offset > ?1 AND stream_and_offset <= ?2 ORDER BY stream_and_offset";
pub(crate) const SAVED_OFFSET: &str =
    "SELECT saved_offset FROM esker_consumers WHERE stream_id = ?1 AND consumer = ?2";
/// Saves an offset. An existing one is replaced only if it is between `?4` and `?5`.
pub(crate) const SAVE: &str = "INSERT INTO esker_consumers (stream_id, consumer, saved_offset) VALUES (?1, ?2, ?3) \
     ON CONFLICT DO UPDATE SET saved_offset = excluded.saved_offset WHERE saved_offset BETWEEN ?4 AND ?5";
pub(crate) const TRIM: &str =
    "DELETE FROM esker_stream_events WHERE stream_and_offset > ?1 AND stream_and_offset <= ?2";

/// Appends events and returns their offsets. There is only one write transaction at a time, so offsets grow
/// in commit order (CS-04). A rollback also resets the counter (CS-03).
pub(crate) fn publish(
    tx: &mut Savepoint<'_>,
    stream: &Name,
    events: &[NewEvent],
    now: i64,
) -> Result<Vec<i64>, Error> {
    let count = i64::try_from(events.len()).unwrap_or(i64::MAX);
    if count == 0 {
        return Ok(Vec::new());
    }

    let (id, last) = advance(tx.connection(), stream, count)?;
    if last > MAX_OFFSET || id > MAX_STREAM_ID {
        return Err(Error::Exhausted("offsets of the stream, or streams"));
    }

    let offsets: Vec<i64> = (last - count + 1..=last).collect();
    let mut insert = tx.connection().prepare_cached(INSERT)?;
    for (event, offset) in events.iter().zip(&offsets) {
        insert.execute(params![
            event_key(id, *offset),
            now,
            event.key(),
            event.payload().as_bytes()
        ])?;
    }
    drop(insert);

    tx.wake(&channels::stream(stream));
    Ok(offsets)
}

/// Reserves `count` offsets, and creates the stream if needed. Returns the stream's id and its last offset.
fn advance(conn: &Connection, stream: &Name, count: i64) -> rusqlite::Result<(i64, i64)> {
    let mut advance = conn.prepare_cached(ADVANCE)?;
    let mut once = || {
        advance.query_one(params![stream.as_str(), count], |row| {
            Ok((row.get(0)?, row.get(1)?))
        })
    };

    if let Some(advanced) = once().optional()? {
        return Ok(advanced);
    }
    conn.prepare_cached(ADD)?.execute([stream.as_str()])?;
    once()
}

/// Reads the events after an offset or a consumer, in order (CS-05).
pub(crate) fn read(
    conn: &Connection,
    stream: &Name,
    from: &ReadFrom,
    limit: usize,
) -> Result<Vec<StreamEvent>, Error> {
    let Some(id) = find(conn, stream)? else {
        return Ok(Vec::new());
    };
    let after = match from {
        ReadFrom::After(offset) => *offset,
        ReadFrom::Saved(consumer) => saved_offset(conn, id, consumer)?,
    };

    let event = |row: &Row<'_>| {
        Ok(StreamEvent {
            offset: row.get::<_, i64>(0)? & MAX_OFFSET,
            stream: stream.clone(),
            created_at: row.get(1)?,
            // One damaged key must not make the whole stream unreadable.
            key: row
                .get_ref(2)?
                .as_bytes_or_null()?
                .map(|key| String::from_utf8_lossy(key).into_owned()),
            payload: Payload::new(row.get::<_, Vec<u8>>(3)?),
        })
    };

    let mut read = conn.prepare_cached(READ)?;
    let events = read.query_map([event_key(id, after), event_key(id, i64::MAX)], event)?;
    let bytes = |event: &rusqlite::Result<StreamEvent>| {
        event.as_ref().map_or(0, |event| event.payload.as_bytes().len())
    };
    Ok(Budget::new(limit)
        .take(events, bytes)
        .collect::<rusqlite::Result<_>>()?)
}

/// Saves an offset if the one that was saved before is in `from` (CS-06).
///
/// A consumer's first offset is always saved. Returns the offset that is saved afterwards, or refuses one beyond the
/// newest event.
pub(crate) fn save_offset(
    conn: &Connection,
    stream: &Name,
    consumer: &LocalName,
    offset: i64,
    from: &RangeInclusive<i64>,
) -> Result<SavedOffset, Error> {
    let newest = conn
        .prepare_cached(NEWEST)?
        .query_one([stream.as_str()], |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()?;
    let (id, newest): (Option<i64>, i64) = newest.unwrap_or((None, 0));
    if offset > newest {
        return Ok(SavedOffset::BeyondNewest(newest));
    }

    // A consumer can begin before the first event. Reserving no offsets only creates the stream.
    let id = match id {
        Some(id) => id,
        None => advance(conn, stream, 0)?.0,
    };

    let offset = offset.max(0);
    let changed = conn.prepare_cached(SAVE)?.execute(params![
        id,
        consumer.as_str(),
        offset,
        from.start(),
        from.end()
    ])?;

    let saved = if changed > 0 {
        offset
    } else {
        saved_offset(conn, id, consumer)?
    };
    Ok(SavedOffset::Now(saved))
}

/// The consumer's saved offset, 0 if it has none.
pub(crate) fn get_offset(conn: &Connection, stream: &Name, consumer: &LocalName) -> Result<i64, Error> {
    match find(conn, stream)? {
        Some(id) => Ok(saved_offset(conn, id, consumer)?),
        None => Ok(0),
    }
}

/// Deletes the events up to and including the offset `horizon`, and returns their number (CS-08).
pub(crate) fn trim_to(conn: &Connection, stream: &Name, horizon: i64) -> Result<u64, Error> {
    let Some(id) = find(conn, stream)? else {
        return Ok(0);
    };
    let trimmed = conn
        .prepare_cached(TRIM)?
        .execute([event_key(id, 0), event_key(id, horizon)])?;
    Ok(u64::try_from(trimmed).unwrap_or(u64::MAX))
}

/// Returns the id of a stream, if it exists.
pub(crate) fn find(conn: &Connection, stream: &Name) -> rusqlite::Result<Option<i64>> {
    conn.prepare_cached(FIND)?
        .query_one([stream.as_str()], |row| row.get(0))
        .optional()
}

fn saved_offset(conn: &Connection, stream: i64, consumer: &LocalName) -> rusqlite::Result<i64> {
    let saved = conn
        .prepare_cached(SAVED_OFFSET)?
        .query_one(params![stream, consumer.as_str()], |row| row.get(0))
        .optional()?;
    Ok(saved.unwrap_or(0))
}

/// The key of the event with this offset. Every offset, even an impossible one, gives a key within the stream.
pub(crate) fn event_key(stream: i64, offset: i64) -> i64 {
    stream << OFFSET_BITS | offset.clamp(0, MAX_OFFSET)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_05_the_key_of_any_offset_is_within_its_stream() {
        for offset in [i64::MIN, -1, 0, 1, MAX_OFFSET, MAX_OFFSET + 1, i64::MAX] {
            let key = event_key(7, offset);
            assert_eq!(key >> OFFSET_BITS, 7);
            assert_eq!(key & MAX_OFFSET, offset.clamp(0, MAX_OFFSET));
        }
        assert!(event_key(MAX_STREAM_ID, i64::MAX) > 0);
    }
}
