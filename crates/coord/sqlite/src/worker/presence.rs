//! The registry of live workers (CI-12).
//!
//! A worker registers again periodically, which updates its `seen_at`. An entry is stale once that time is more than
//! `WORKER_TTL_S` away from the present, in either direction, because the clock may be set back.

use esker_coord_api::WORKER_TTL_S;
use rusqlite::{Connection, params};

use crate::Error;

const REGISTER: &str =
    "INSERT INTO esker_workers VALUES (?1, ?2, ?2, ?3) ON CONFLICT DO UPDATE SET seen_at = ?2";
const DELETE_STALE: &str = "DELETE FROM esker_workers WHERE abs(seen_at - ?1) > ?2";
const UNREGISTER: &str = "DELETE FROM esker_workers WHERE id = ?1";
const LIST: &str = "SELECT description, started_at FROM esker_workers WHERE abs(seen_at - ?1) <= ?2";

/// Adds or refreshes a worker's entry, and deletes the stale entries.
pub(crate) fn register(conn: &Connection, id: i64, description: &str, now: i64) -> Result<(), Error> {
    conn.execute(REGISTER, params![id, now, description])?;
    conn.execute(DELETE_STALE, [now, WORKER_TTL_S])?;
    Ok(())
}

pub(crate) fn unregister(conn: &Connection, id: i64) -> Result<(), Error> {
    conn.execute(UNREGISTER, [id])?;
    Ok(())
}

/// Returns the description (JSON) and the start time of each live worker.
pub(crate) fn list(conn: &Connection, now: i64) -> Result<Vec<(String, i64)>, Error> {
    let mut select = conn.prepare_cached(LIST)?;
    let workers = select.query_map([now, WORKER_TTL_S], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(workers.collect::<rusqlite::Result<_>>()?)
}
