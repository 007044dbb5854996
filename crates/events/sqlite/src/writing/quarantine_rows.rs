//! Adds events to the quarantine, and deletes those that their owners withdraw (STORE-Q03).
//!
//! An owner withdraws events by a deletion request or a request to vanish, and a restore must not bring those back.

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};
use esker_events_api::{
    Address, Effects,
    quarantine::{Withdrawn, address_key, withdrawn},
    versions,
};
use esker_nostr::{Event, EventFields, PublicKey};

const PUT: &str = "INSERT OR REPLACE INTO esker_quarantine (case_number, id, address, owner, time, json) \
    VALUES (?1, ?2, ?3, ?4, ?5, ?6)";

/// Deletes an owner's events with an id or an address key, up to a time. The unary plus keeps SQLite from using an
/// index for that column, which would scan all events of the owner.
const DELETE: &str =
    "DELETE FROM esker_quarantine WHERE (id = ?1 OR address = ?1) AND +owner = ?2 AND +time <= ?3";

/// Deletes a limited number of an owner's events up to a time. `cursor` identifies a row.
const VANISH: &str = "DELETE FROM esker_quarantine WHERE cursor IN \
    (SELECT cursor FROM esker_quarantine WHERE owner = ?1 AND time <= ?2 LIMIT ?3)";

/// Deletes the events of the case `?2` at the address `?1`, except for the newest `?3`.
const TRIM: &str = "DELETE FROM esker_quarantine WHERE cursor IN (SELECT cursor FROM esker_quarantine \
    WHERE address = ?1 AND +case_number = ?2 ORDER BY time DESC, id LIMIT -1 OFFSET ?3)";

/// Adds an old version, and drops the oldest at its address beyond the limit (STORE-Q06).
pub(crate) fn put_version(sql: &Connection, old: &Event) -> Result<(), Error> {
    put(sql, versions::CASE, old)?;
    let address = Address::of(old).as_ref().map(address_key);
    sql.prepare_cached(TRIM)?
        .execute(params![address, versions::CASE, versions::KEPT])?;
    Ok(())
}

/// Adds an event to the case with this number.
pub(crate) fn put(sql: &Connection, case: i64, event: &Event) -> Result<(), Error> {
    let address = Address::of(event).as_ref().map(address_key);
    let id = event.id().0;
    let owner = event.owner().0;
    let json = &event.stored()[..];
    sql.prepare_cached(PUT)?
        .execute(params![case, id, address, owner, event.created_at(), json])?;
    Ok(())
}

/// Deletes the events that a deletion request names.
pub(crate) fn delete_named(sql: &Connection, request: &Event, effects: &Effects) -> Result<(), Error> {
    for Withdrawn {
        key, owner, until, ..
    } in withdrawn(request, effects)
    {
        sql.prepare_cached(DELETE)?
            .execute(params![key, owner.0, until])?;
    }
    Ok(())
}

/// Deletes at most `most` events of an owner who has vanished, and returns their number.
pub(crate) fn delete_vanished(
    sql: &Connection,
    owner: PublicKey,
    until: i64,
    most: usize,
) -> Result<usize, Error> {
    Ok(sql
        .prepare_cached(VANISH)?
        .execute(params![owner.0, until, most])?)
}
