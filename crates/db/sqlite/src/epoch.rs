//! The epoch: a random number that distinguishes a store (Esker's database file) from its backups.
//!
//! Clients remember offsets, such as their position in the store's sequence of events. A restored backup may give the
//! same offset to another event, so an offset is only meaningful together with the epoch of the store that assigned it.
//! A backup *retires* the epoch that it was copied with, and chooses its own when it is first written.
//!
//! Epochs are rows of `esker_schema`, the table that otherwise has the versions of Esker's tables. The row whose
//! `component` is `epoch` has the present epoch as its `version`. Retiring renames that row to `former epoch N`.

use rusqlite::{Connection, OptionalExtension};

/// Selects the present epoch.
const READ: &str = "SELECT version FROM esker_schema WHERE component = 'epoch'";
const CHOOSE: &str = "INSERT OR IGNORE INTO esker_schema (component, version) VALUES ('epoch', ?1)";
const RETIRE: &str =
    "UPDATE esker_schema SET component = 'former epoch ' || version WHERE component = 'epoch'";
const HAS_FORMER: &str = "SELECT 1 FROM esker_schema WHERE component GLOB 'former epoch *'";
const WAS_FORMER: &str = "SELECT EXISTS (SELECT 1 FROM esker_schema WHERE component = 'former epoch ' || ?1)";

/// The store's epoch, or `None` if it has not chosen one yet.
pub(crate) fn read(conn: &Connection) -> rusqlite::Result<Option<u64>> {
    let epoch: Option<i64> = conn
        .prepare_cached(READ)?
        .query_one([], |row| row.get(0))
        .optional()?;
    Ok(epoch.map(i64::cast_unsigned))
}

/// Returns `true` for a backup that has retired its original's epoch, and has not chosen its own yet.
pub(crate) fn is_retired(conn: &Connection) -> rusqlite::Result<bool> {
    Ok(read(conn)?.is_none() && conn.prepare_cached(HAS_FORMER)?.exists([])?)
}

/// Gives the store an epoch, unless it has one.
pub(crate) fn choose(conn: &Connection) -> rusqlite::Result<()> {
    conn.prepare_cached(CHOOSE)?.execute([fastrand::i64(..)])?;
    Ok(())
}

/// Records a copy's epoch as a former one, which leaves the copy without an epoch.
pub(crate) fn retire(copy: &Connection) -> rusqlite::Result<()> {
    copy.execute(RETIRE, []).map(drop)
}

/// Returns `true` if this store descends from a backup of a store that had `epoch`. What that store had recorded
/// about itself before the backup is then true of this one too.
pub fn was(conn: &Connection, epoch: u64) -> rusqlite::Result<bool> {
    conn.prepare_cached(WAS_FORMER)?
        .query_one([epoch.cast_signed()], |row| row.get(0))
}
