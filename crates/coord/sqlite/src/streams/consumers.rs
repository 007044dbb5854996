//! The failures, lag and deletion of consumers (CS-15 to CS-19, CI-23).
//!
//! A consumer's last failure is stored with the saved offset of that moment, and is *current* only while the two
//! offsets are equal. Offsets are consecutive, except where the stream's counter has jumped.

use esker_coord_api::{
    ConsumerChange, ConsumerDeletion, ConsumerFailure, ConsumerQuery, ConsumerStatus, LocalName, Name,
    StoredConsumer, StoredFailure, channels,
};
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::{MAX_OFFSET, event_key, find, save_offset, trim_to};
use crate::{Error, Savepoint};

const READ: &str = "SELECT c.saved_offset, f.saved_offset, failure, version, paused FROM esker_streams \
     JOIN esker_consumers c ON stream_id = id LEFT JOIN esker_consumer_failures f USING (stream_id, consumer) \
     WHERE name = ?1 AND consumer = ?2";
const UPDATE: &str = "UPDATE esker_consumers SET saved_offset = ?3, version = ?4, paused = ?5 \
     WHERE stream_id = (SELECT id FROM esker_streams WHERE name = ?1) AND consumer = ?2";
const SET_FAILURE: &str = "INSERT OR REPLACE INTO esker_consumer_failures \
     SELECT id, ?2, ?3, ?4 FROM esker_streams WHERE name = ?1";
const DELETE_FAILURE: &str = "DELETE FROM esker_consumer_failures \
     WHERE stream_id = (SELECT id FROM esker_streams WHERE name = ?1) AND consumer = ?2";
const DELETE: &str = "DELETE FROM esker_consumers \
     WHERE stream_id = (SELECT id FROM esker_streams WHERE name = ?1) AND consumer = ?2";
/// Whether the lock named `?1` is held at the time `?2`.
const IS_LOCKED: &str =
    "SELECT EXISTS (SELECT 1 FROM esker_locks WHERE name = ?1 AND owner IS NOT NULL AND expires_at > ?2)";
/// A deleted stream keeps its row, so that no offset is used twice. It is only marked as deleted.
const DELETE_WITH_STREAM: [&str; 3] = [
    "DELETE FROM esker_consumers WHERE stream_id = ?1",
    "DELETE FROM esker_consumer_failures WHERE stream_id = ?1",
    "INSERT OR IGNORE INTO esker_deleted_streams SELECT id FROM esker_streams WHERE id = ?1 AND last_offset > 0",
];
const LOWEST_OFFSET: &str = "SELECT ifnull(min(saved_offset), 0) FROM esker_consumers \
     WHERE stream_id = (SELECT id FROM esker_streams WHERE name = ?1)";
const EVENTS_BETWEEN: &str =
    "SELECT count(*) FROM esker_stream_events WHERE stream_and_offset > ?1 AND stream_and_offset <= ?2";

/// Selects up to `?1` consumers, each with its stream, its next stored event and its current failure. The argument has
/// the `WHERE` and `ORDER BY` clauses. The next event has the stream's lowest key above that of the saved offset.
macro_rules! statuses {
    ($selection:literal) => {
        concat!(
            "SELECT s.id, s.name, s.last_offset, s.resumed_at, c.consumer, c.saved_offset, e.stream_and_offset, \
                e.created_at, f.failure, c.version, c.paused \
             FROM esker_consumers c JOIN esker_streams s ON s.id = c.stream_id \
             LEFT JOIN esker_consumer_failures f USING (stream_id, consumer, saved_offset) \
             LEFT JOIN esker_stream_events e ON e.stream_and_offset = (SELECT min(stream_and_offset) \
                FROM esker_stream_events WHERE stream_and_offset > ((s.id << 40) | c.saved_offset) \
                    AND stream_and_offset <= ((s.id << 40) | 1099511627775)) ",
            $selection,
            " LIMIT ?1"
        )
    };
}
/// The consumers of the stream `?2` whose names sort after `?3`.
const OF_STREAM: &str = statuses!("WHERE s.name = ?2 AND c.consumer > ?3 ORDER BY c.consumer");
/// The consumers with a current failure. The unary `+` keeps SQLite from scanning all streams in the order of names.
const FAILING: &str = statuses!(
    "WHERE (c.stream_id, c.consumer, c.saved_offset) IN \
        (SELECT stream_id, consumer, saved_offset FROM esker_consumer_failures) ORDER BY +s.name, c.consumer"
);
/// Failing consumers first, and then those whose next event is oldest.
const SLOWEST: &str = statuses!("ORDER BY f.failure IS NULL, e.created_at NULLS LAST, s.name, c.consumer");

/// The counters of a stream.
#[derive(Clone, Copy)]
pub(crate) struct StreamCounters {
    pub(crate) id: i64,
    /// The newest offset that the stream has assigned.
    pub(crate) last_offset: i64,
    /// The offset to which the stream has last jumped, to pass the offsets that a restore may have lost (CX-12).
    pub(crate) resumed_at: i64,
}

impl StreamCounters {
    /// The number of the stream's offsets after `offset`, without those that a jump has skipped.
    pub(crate) fn lag_after(self, conn: &Connection, offset: i64) -> rusqlite::Result<i64> {
        let since_jump = (self.last_offset - offset.max(self.resumed_at)).max(0);
        if offset >= self.resumed_at {
            return Ok(since_jump);
        }

        // The offsets before the jump have a gap, so count the events that exist there.
        let keys = [event_key(self.id, offset), event_key(self.id, self.resumed_at)];
        let before_jump: i64 = conn
            .prepare_cached(EVENTS_BETWEEN)?
            .query_one(keys, |row| row.get(0))?;
        Ok(before_jump + since_jump)
    }
}

/// Returns a consumer's offset and its last failure, which may be from an earlier offset.
pub(crate) fn read(
    conn: &Connection,
    stream: &Name,
    consumer: &LocalName,
) -> Result<Option<StoredConsumer>, Error> {
    let stored = |row: &Row<'_>| {
        let failure = Option::zip(row.get(1)?, row.get(2)?);
        Ok(StoredConsumer {
            offset: row.get(0)?,
            version: row.get(3)?,
            is_paused: row.get(4)?,
            failure: failure.map(|(saved_offset, json)| StoredFailure { saved_offset, json }),
        })
    };

    let mut read = conn.prepare_cached(READ)?;
    Ok(read
        .query_one([stream.as_str(), consumer.as_str()], stored)
        .optional()?)
}

/// Returns whether the change has applied.
pub(crate) fn change(
    tx: &mut Savepoint<'_>,
    stream: &Name,
    consumer: &LocalName,
    change: ConsumerChange,
) -> Result<bool, Error> {
    let conn = tx.connection();
    let (offset, version, is_paused) = match (change, read(conn, stream, consumer)?) {
        (ConsumerChange::Create { offset, version }, None) => {
            save_offset(conn, stream, consumer, 0, &(0..=0))?;
            (offset, version, false)
        }
        (ConsumerChange::Version { from, to, rewinds }, Some(stored)) if stored.version == from => {
            set_failure(conn, stream, consumer, None)?;
            (if rewinds { 0 } else { stored.offset }, to, stored.is_paused)
        }
        (ConsumerChange::Paused(is_paused), Some(stored)) => (stored.offset, stored.version, is_paused),
        _ => return Ok(false),
    };

    conn.execute(
        UPDATE,
        params![stream.as_str(), consumer.as_str(), offset, version, is_paused],
    )?;
    tx.wake(&channels::stream(stream));
    Ok(true)
}

/// Stores a consumer's failure, or deletes it for `None`.
pub(crate) fn set_failure(
    conn: &Connection,
    stream: &Name,
    consumer: &LocalName,
    failure: Option<&StoredFailure>,
) -> Result<(), Error> {
    let stream = stream.as_str();
    let consumer = consumer.as_str();
    match failure {
        Some(failure) => conn.execute(
            SET_FAILURE,
            params![stream, consumer, failure.saved_offset, failure.json],
        )?,
        None => conn.execute(DELETE_FAILURE, [stream, consumer])?,
    };
    Ok(())
}

/// Deletes a consumer, unless a worker runs it (CS-18). Such a worker holds the lock that is named `lock`.
pub(crate) fn delete(
    conn: &Connection,
    stream: &Name,
    consumer: &LocalName,
    lock: &Name,
    now: i64,
) -> Result<ConsumerDeletion, Error> {
    if conn.query_one(IS_LOCKED, params![lock.as_str(), now], |row| row.get(0))? {
        return Ok(ConsumerDeletion::Running);
    }

    set_failure(conn, stream, consumer, None)?;
    Ok(
        match conn.execute(DELETE, [stream.as_str(), consumer.as_str()])? {
            0 => ConsumerDeletion::Missing,
            _ => ConsumerDeletion::Deleted,
        },
    )
}

/// Deletes a stream's consumers together with its events, and returns the number of events (CS-19).
pub(crate) fn delete_with_stream(tx: &mut Savepoint<'_>, stream: &Name) -> Result<u64, Error> {
    let conn = tx.connection();
    let Some(id) = find(conn, stream)? else {
        return Ok(0);
    };

    for statement in DELETE_WITH_STREAM {
        conn.prepare_cached(statement)?.execute([id])?;
    }
    let deleted = trim_to(conn, stream, i64::MAX)?;

    tx.wake(&channels::stream(stream));
    Ok(deleted)
}

/// The lowest offset of the stream's consumers, or 0.
pub(crate) fn lowest_offset(conn: &Connection, stream: &Name) -> rusqlite::Result<i64> {
    conn.query_one(LOWEST_OFFSET, [stream.as_str()], |row| row.get(0))
}

/// Returns the status of up to `limit` consumers.
pub(crate) fn statuses(
    conn: &Connection,
    query: &ConsumerQuery,
    limit: u32,
    now: i64,
) -> Result<Vec<ConsumerStatus>, Error> {
    let (sql, values) = match query {
        ConsumerQuery::OfStream { stream, after } => (OF_STREAM, params![limit, stream.as_str(), *after]),
        ConsumerQuery::Failing => (FAILING, params![limit]),
        ConsumerQuery::Slowest => (SLOWEST, params![limit]),
    };

    let mut statement = conn.prepare_cached(sql)?;
    let found = statement.query_map(values, |row| status(conn, StatusRow::read(row)?, now))?;
    Ok(found.collect::<rusqlite::Result<_>>()?)
}

/// A row of `statuses!`.
struct StatusRow {
    stream: String,
    counters: StreamCounters,
    consumer: String,
    offset: i64,
    /// `None` if no stored event follows the offset.
    next_event_key: Option<i64>,
    next_published_at: Option<i64>,
    current_failure: Option<String>,
    version: i64,
    is_paused: bool,
}

impl StatusRow {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            stream: row.get(1)?,
            counters: StreamCounters {
                id: row.get(0)?,
                last_offset: row.get(2)?,
                resumed_at: row.get(3)?,
            },
            consumer: row.get(4)?,
            offset: row.get(5)?,
            next_event_key: row.get(6)?,
            next_published_at: row.get(7)?,
            current_failure: row.get(8)?,
            version: row.get(9)?,
            is_paused: row.get(10)?,
        })
    }
}

fn status(conn: &Connection, row: StatusRow, now: i64) -> rusqlite::Result<ConsumerStatus> {
    let StatusRow { counters, offset, .. } = row;
    // The unread events begin with the next stored one. `lag_after` excludes the offset that it gets, hence the `- 1`.
    let unread = match row.next_event_key {
        Some(next) => counters.lag_after(conn, (next & MAX_OFFSET) - 1)?,
        None => 0,
    };

    Ok(ConsumerStatus {
        stream: row.stream,
        name: row.consumer,
        offset,
        unread,
        // The rest of the lag is events that were deleted before the consumer read them.
        missed: counters.lag_after(conn, offset)? - unread,
        lag_s: row
            .next_published_at
            .map_or(0, |time| now.saturating_sub(time).max(0)),
        version: row.version,
        is_paused: row.is_paused,
        failure: row
            .current_failure
            .as_deref()
            .and_then(ConsumerFailure::from_json),
    })
}
