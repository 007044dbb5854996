//! The log mark: one byte after the last page of the database file, for as long as the write-ahead log has commits that the
//! file lacks. A copy of the file alone has the byte too, and so an open notices that its log is missing (DB-02).
//!
//! SQLite does not read the byte, because the log or the file's header has the number of pages. It cuts the byte off when a
//! checkpoint has copied the whole log, in whichever process.
//!
//! The byte would damage a page that a checkpoint writes to the same place at that moment. So it is added only while no
//! connection has anything to copy: by the first commit after a complete checkpoint, just before it commits.
//!
//! A backup has two such bytes until its first complete checkpoint. It has everything, so a log beside it belongs to the file
//! that it has replaced, unless a program has given it one (DB-08).

use std::{
    ffi::c_int,
    fs::{self, File},
    io::Read as _,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use rusqlite::{
    Connection, DEFAULT_NAME, ErrorCode, FileControl, Transaction, TransactionBehavior, wal::CheckpointMode,
};

use crate::{
    Error, busy_timeout::LOCK_POLL, checkpoint, files::log_path, savepoint::data_version, shared::Shared,
    system,
};

/// The smallest page of SQLite. Every page size is a multiple of it.
const SMALLEST_PAGE: u64 = 512;

/// The time between two attempts to copy the log for the mark.
const RETRY: Duration = Duration::from_secs(2);

/// The longest time for which a writer may be between the mark and the log.
const COMMIT: Duration = Duration::from_secs(1);

/// The size of a file, or 0 if there is none.
pub(crate) fn size(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

/// Returns `true` if a database file of this size has the mark.
pub(crate) fn is_in(size: u64) -> bool {
    size % SMALLEST_PAGE == 1
}

/// The bytes after the last page of a backup.
pub(crate) const OF_BACKUP: [u8; 2] = [0; 2];

/// Returns `true` if a database file of this size is a backup that nobody has opened yet.
pub(crate) fn is_of_backup(size: u64) -> bool {
    size % SMALLEST_PAGE == OF_BACKUP.len() as u64
}

/// Returns `true` if a backup has a log although no program has put it into WAL mode.
pub(crate) fn has_foreign_log(database: &Path) -> bool {
    /// The byte of the header that is 2 in WAL mode.
    const WRITE_VERSION: usize = 18;
    let is_in_wal_mode = || {
        let mut header = [0; WRITE_VERSION + 1];
        let read = File::open(database).and_then(|file| system::keep_open(file).read_exact(&mut header));
        read.is_ok() && header[WRITE_VERSION] == 2
    };
    is_of_backup(size(database)) && size(&log_path(database)) > 0 && !is_in_wal_mode()
}

/// Adds the mark in the transactions of one writer.
#[derive(Default)]
pub(crate) struct LogMark {
    /// The data version at which the database file had every commit, and no mark.
    complete_at: Option<i64>,
    /// SQLite's counter of changed rows at the begin of a transaction that adds the mark if it changes any.
    unmarked_since: Option<u64>,
    /// A reader keeps the log from being copied, so no commit adds the mark until then.
    retry_at: Option<Instant>,
}

impl LogMark {
    /// Looks whether the next transaction should add the mark. Usually the first one after a complete checkpoint does. If there
    /// is no mark later, something has removed it without copying the whole log, and this copies the rest, unless
    /// the log is being copied already.
    pub(crate) fn before_begin(&mut self, conn: &Connection, shared: &Shared, is_copying: bool) {
        self.complete_at = None;
        let now = Instant::now();
        if is_copying || is_in(size(&shared.location.path)) || self.retry_at.is_some_and(|at| now < at) {
            return;
        }
        let version = data_version(conn).ok();
        let complete = copy_log(conn, shared);
        self.complete_at = version.filter(|_| complete);
        self.retry_at = (!complete).then(|| now + RETRY);
    }

    /// Notes the data version of the transaction that has begun. Other processes may have committed meanwhile.
    pub(crate) fn after_begin(&mut self, conn: &Connection, data_version: i64) {
        self.unmarked_since = (self.complete_at == Some(data_version)).then(|| conn.total_changes());
    }

    /// Adds the mark to the database file, which has this size. Returns whether it did.
    pub(crate) fn before_commit(&mut self, conn: &Connection, size: u64) -> bool {
        let due = self
            .unmarked_since
            .take()
            .is_some_and(|changes| changes != conn.total_changes());
        // Another process may have added it for a transaction that wrote no page. Two would be the mark of a backup.
        if due && size.is_multiple_of(SMALLEST_PAGE) {
            add(conn, size);
        }
        due
    }
}

fn add(conn: &Connection, size: u64) {
    // SQLite extends a file to a size only if the file grows in chunks.
    let set_chunk = |mut bytes: c_int| conn.file_control(DEFAULT_NAME, FileControl::ChunkSize(&mut bytes));
    let mut marked = i64::try_from(size + 1).unwrap_or(i64::MAX);
    let added =
        set_chunk(1).and_then(|()| conn.file_control(DEFAULT_NAME, FileControl::SizeHint(&mut marked)));
    if let Err(error) = added.and(set_chunk(0)) {
        tracing::debug!(%error, "cannot mark the database file as behind its write-ahead log");
    }
}

/// Copies what it can of the log to the database file, without waiting for anybody. Returns `true` if the file has everything.
pub(crate) fn copy_log(conn: &Connection, shared: &Shared) -> bool {
    let done = shared.checkpoint(conn, CheckpointMode::PASSIVE);
    done.is_ok_and(|(pages, copied)| pages == copied)
}

/// Runs a checkpoint that the writer can make up for later. Only a failed flush is an error.
pub(crate) fn try_copy(conn: &Connection, database: &Path, mode: CheckpointMode) -> Result<(), Error> {
    match checkpoint::run(conn, database, mode) {
        Err(error @ Error::Flush { .. }) => Err(error),
        _ => Ok(()),
    }
}

/// Removes the mark of a missing log. SQLite does that after its next commit and checkpoint.
pub(crate) fn remove(conn: &Connection, database: &Path) -> Result<(), Error> {
    write_header(conn)?;
    checkpoint::run(conn, database, CheckpointMode::TRUNCATE).map(drop)
}

/// Writes the header of the database without changing it.
pub(crate) fn write_header(conn: &Connection) -> rusqlite::Result<()> {
    let version: i32 = conn.query_row("PRAGMA user_version", [], |row| row.get(0))?;
    conn.pragma_update(None, "user_version", version)
}

/// Returns `true` if the database file has the mark, but there is no log. The caller has found no log before it opened the
/// connection, which has created an empty one.
pub(crate) fn lacks_log(conn: &Connection, database: &Path) -> rusqlite::Result<bool> {
    // Within this transaction, no other process can copy its log to the file and remove the mark.
    let reading = conn.unchecked_transaction()?;
    reading.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    let lacks = || is_in(size(database)) && size(&log_path(database)) == 0;
    let seems_to = lacks();
    reading.finish()?;
    if !seems_to {
        return Ok(false);
    }
    // A writer adds the mark just before its first commit to the log. It has done both when this one may write.
    match Transaction::new_unchecked(conn, TransactionBehavior::Immediate) {
        Ok(writing) => {
            let lacks = lacks();
            writing.finish()?;
            Ok(lacks)
        }
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::ReadOnly) => {
            let began = Instant::now();
            while lacks() && began.elapsed() < COMMIT {
                sleep(LOCK_POLL);
            }
            Ok(lacks())
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn db_02_two_writers_that_both_found_no_mark_add_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("marked.db");
        let conn = Connection::open(&path).unwrap();
        conn.execute_batch("CREATE TABLE note (text); INSERT INTO note VALUES (1)")
            .unwrap();
        for _ in 0..2 {
            let mut mark = LogMark {
                unmarked_since: Some(0),
                ..LogMark::default()
            };
            mark.before_commit(&conn, size(&path));
            assert!(is_in(size(&path)));
        }
    }
}
