//! The table through which ephemeral events reach the followers in other processes (LIVE-14).

use bytes::Bytes;
use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, OptionalExtension},
};
use esker_events_api::{Accepted, Change, damage::is_intact};
use esker_nostr::{EventFields, kind};

use crate::{columns::blob, writing::remove::parse_stored};

/// The seconds for which an ephemeral event stays in its table. Followers read it within milliseconds.
const EPHEMERAL_KEPT: i64 = 10;

/// Hands ephemeral events to the followers in other processes.
pub(super) fn broadcast(sql: &Connection, follower: i64, now: i64, changes: &[Change]) -> Result<(), Error> {
    let ephemeral = changes.iter().filter_map(|change| match change {
        Change::Accepted(Accepted { event, .. }) if kind::is_ephemeral(event.kind()) => Some(event),
        _ => None,
    });

    let add = "INSERT INTO esker_ephemeral_events (follower, time, json) VALUES (?1, ?2, ?3)";
    let mut any = false;
    for event in ephemeral {
        sql.prepare_cached(add)?
            .execute((follower, now, &event.json()[..]))?;
        any = true;
    }
    if any { forget_ephemeral(sql, now) } else { Ok(()) }
}

/// Returns `true` if an ephemeral event is older than [`EPHEMERAL_KEPT`].
pub(crate) fn has_old_ephemeral(sql: &Connection, now: i64) -> Result<bool, Error> {
    let oldest = "SELECT time FROM esker_ephemeral_events ORDER BY number LIMIT 1";
    let oldest: Option<i64> = sql
        .prepare_cached(oldest)?
        .query_one([], |row| row.get(0))
        .optional()?;
    Ok(oldest.is_some_and(|time| time < now.saturating_sub(EPHEMERAL_KEPT)))
}

/// Deletes the ephemeral events that are older than [`EPHEMERAL_KEPT`]. They are the table's first rows, so the
/// scan stops at the first newer one.
pub(crate) fn forget_ephemeral(sql: &Connection, now: i64) -> Result<(), Error> {
    // If no row is new enough, the bound is `i64::MAX`, which deletes all rows.
    let forget = "DELETE FROM esker_ephemeral_events WHERE number < coalesce(\
        (SELECT number FROM esker_ephemeral_events WHERE time >= ?1 ORDER BY number LIMIT 1), 9223372036854775807)";
    sql.prepare_cached(forget)?
        .execute([now.saturating_sub(EPHEMERAL_KEPT)])?;
    Ok(())
}

/// Returns the highest `number` that the table of ephemeral events has assigned, even if that row was deleted.
pub(super) fn newest_ephemeral(sql: &Connection) -> Result<i64, Error> {
    let newest = "SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'esker_ephemeral_events'";
    Ok(sql.prepare_cached(newest)?.query_one([], |row| row.get(0))?)
}

/// Returns the intact ephemeral events that handles other than `follower` have written after the row `after`, and the
/// number of the last row that was read.
pub(super) fn ephemeral_after(
    sql: &Connection,
    after: i64,
    follower: i64,
) -> Result<(Vec<Change>, i64), Error> {
    let next = "SELECT number, follower, json FROM esker_ephemeral_events WHERE number > ?1 ORDER BY number";
    let mut statement = sql.prepare_cached(next)?;
    let mut rows = statement.query([after])?;

    let mut changes = Vec::new();
    let mut newest = after;
    while let Some(row) = rows.next()? {
        newest = row.get(0)?;
        if row.get::<_, i64>(1)? != follower && is_intact(blob(row, 2)?, None) {
            let event = parse_stored(Bytes::copy_from_slice(blob(row, 2)?))?;
            changes.push(Change::Accepted(Accepted {
                offset: None,
                event: event.into(),
            }));
        }
    }
    Ok((changes, newest))
}
