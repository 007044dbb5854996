//! The status of consumers, with their lag (CI-23).
//!
//! Offsets are consecutive, except where the stream's counter has jumped. A stored failure is *current* only while the
//! consumer's saved offset is the one at which it failed.

use esker_coord_api::{ConsumerFailure, ConsumerQuery, ConsumerStatus};
use rusqlite::{Connection, Row, params};

use super::{MAX_OFFSET, event_key};
use crate::Error;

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
