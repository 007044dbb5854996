//! The number that tells a store from its copies.

use rusqlite::{Connection, OptionalExtension};

/// It stands beside the versions of the components.
const READ: &str = "SELECT version FROM esker_schema WHERE component = 'epoch'";
const CHOOSE: &str = "INSERT OR IGNORE INTO esker_schema (component, version) VALUES ('epoch', ?1)";
const LEAVE: &str =
    "UPDATE esker_schema SET component = 'former epoch ' || version WHERE component = 'epoch'";
const HAS_FORMER: &str = "SELECT 1 FROM esker_schema WHERE component GLOB 'former epoch *'";
const WAS: &str = "SELECT EXISTS (SELECT 1 FROM esker_schema WHERE component = 'former epoch ' || ?1)";

/// The store's number, if it was asked for before.
pub(crate) fn read(conn: &Connection) -> rusqlite::Result<Option<u64>> {
    let epoch: Option<i64> = conn
        .prepare_cached(READ)?
        .query_one([], |row| row.get(0))
        .optional()?;
    Ok(epoch.map(i64::cast_unsigned))
}

/// Returns `true` for a backup that has no number of its own yet.
pub(crate) fn is_left(conn: &Connection) -> rusqlite::Result<bool> {
    Ok(read(conn)?.is_none() && conn.prepare_cached(HAS_FORMER)?.exists([])?)
}

/// Gives the store a number, unless it has one.
pub(crate) fn choose(conn: &Connection) -> rusqlite::Result<()> {
    conn.prepare_cached(CHOOSE)?.execute([fastrand::i64(..)])?;
    Ok(())
}

/// Makes the number of a copy a former one. The copy chooses another when it is asked.
pub(crate) fn leave(copy: &Connection) -> rusqlite::Result<()> {
    copy.execute(LEAVE, []).map(drop)
}

/// Returns `true` if a store of this number was copied, and the copy is this store. What the store had noted about itself until
/// then still holds.
pub fn was(conn: &Connection, epoch: u64) -> rusqlite::Result<bool> {
    conn.prepare_cached(WAS)?
        .query_one([epoch.cast_signed()], |row| row.get(0))
}
