//! Changes and deletes consumers, and stores their failures (CS-15 to CS-19).
//!
//! A consumer's last failure is stored with the saved offset of that moment, and is *current* only while the two
//! offsets are equal.

use esker_coord_api::{
    ConsumerChange, ConsumerDeletion, LocalName, Name, StoredConsumer, StoredFailure, channels,
};
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::{find, save_offset, trim_to};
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

/// Returns `false` if the change does not apply: the consumer exists already, is missing, or has another version.
pub(crate) fn change(
    tx: &mut Savepoint<'_>,
    stream: &Name,
    consumer: &LocalName,
    change: ConsumerChange,
) -> Result<bool, Error> {
    let conn = tx.connection();
    let (offset, version, is_paused) = match (change, read(conn, stream, consumer)?) {
        (ConsumerChange::Create { offset, version }, None) => {
            // This creates the consumer's row, and the stream's if it is missing.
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
