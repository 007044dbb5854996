//! The log mark is one extra byte after the last page of the database file. It is there while the write-ahead
//! log has commits that the file lacks. A copy of the file alone has the byte too, so opening the copy
//! reveals that its log is missing (DB-02).
//!
//! SQLite ignores the byte, because it takes the number of pages from the log or the file's header. It
//! truncates the byte when a checkpoint in any process has copied the whole log.
//!
//! Adding the byte during a checkpoint could damage a page that is written to the same place. So it is added
//! only while there is nothing to copy: just before the first commit after a complete checkpoint.
//!
//! A backup has two extra bytes until its first complete checkpoint. A backup needs no log, so a log beside
//! it belongs to the file that it has replaced, unless a program has put the backup into WAL mode (DB-08).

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
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The longest expected time between a writer's adding the mark and its writing to the log.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// SQLite's count of changed rows when the transaction began. It is set only if the transaction must add
    /// the mark when it changes a row.
    unmarked_since: Option<u64>,
    /// The time of the next attempt, if the log could not be copied completely. No commit adds the mark until
    /// then.
    retry_at: Option<Instant>,
}

impl LogMark {
    /// Decides whether the next transaction should add the mark, which is safe only after a complete
    /// checkpoint. If the mark is missing, this copies whatever is left of the log, unless it is being copied
    /// already. Usually nothing is left.
    pub(crate) fn before_begin(&mut self, conn: &Connection, shared: &Shared, is_copying: bool) {
        self.complete_at = None;
        let now = Instant::now();
        if is_copying || is_in(size(&shared.location.path)) || self.retry_at.is_some_and(|at| now < at) {
            return;
        }

        let version = data_version(conn).ok();
        let complete = copy_log(conn, shared);
        self.complete_at = version.filter(|_| complete);
        self.retry_at = (!complete).then(|| now + RETRY_INTERVAL);
    }

    /// Notes the data version of the transaction that has begun. Other processes may have committed meanwhile.
    pub(crate) fn after_begin(&mut self, conn: &Connection, data_version: i64) {
        self.unmarked_since = (self.complete_at == Some(data_version)).then(|| conn.total_changes());
    }

    /// Adds the mark if this transaction must. `size` is the database file's size. Returns whether the mark
    /// was due, even if it was there already or could not be added.
    pub(crate) fn before_commit(&mut self, conn: &Connection, size: u64) -> bool {
        let due = self
            .unmarked_since
            .take()
            .is_some_and(|changes| changes != conn.total_changes());
        // Another process may have added the mark for a transaction that wrote no page. A second byte would
        // mark the file as a backup.
        if due && size.is_multiple_of(SMALLEST_PAGE) {
            add(conn, size);
        }
        due
    }
}

fn add(conn: &Connection, size: u64) {
    // SQLite ignores a size hint unless the file has a chunk size.
    let set_chunk = |mut bytes: c_int| conn.file_control(DEFAULT_NAME, FileControl::ChunkSize(&mut bytes));
    let mut marked_size = i64::try_from(size + 1).unwrap_or(i64::MAX);
    let added =
        set_chunk(1).and_then(|()| conn.file_control(DEFAULT_NAME, FileControl::SizeHint(&mut marked_size)));
    if let Err(error) = added.and(set_chunk(0)) {
        tracing::debug!(%error, "cannot mark the database file as behind its write-ahead log");
    }
}

/// Copies as much of the log as possible without waiting. Returns `true` if the database file then has every
/// commit.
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

/// Removes a stale mark. SQLite truncates the file only after a commit and a checkpoint, so this does both.
pub(crate) fn remove(conn: &Connection, database: &Path) -> Result<(), Error> {
    write_header(conn)?;
    checkpoint::run(conn, database, CheckpointMode::TRUNCATE).map(drop)
}

/// Writes the header of the database without changing it.
pub(crate) fn write_header(conn: &Connection) -> rusqlite::Result<()> {
    let version: i32 = conn.query_row("PRAGMA user_version", [], |row| row.get(0))?;
    conn.pragma_update(None, "user_version", version)
}

/// Returns `true` if a crash came after the mark was added, but before its commit reached the log. No
/// checkpoint removes such a mark, because there is nothing to copy.
///
/// An empty log does not count: a killed reader leaves one beside an incomplete copy too.
pub(crate) fn is_stale(conn: &Connection, database: &Path) -> bool {
    let count_frames = || conn.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get::<_, i64>(1));
    is_in(size(database)) && size(&log_path(database)) > 0 && matches!(count_frames(), Ok(0))
}

/// Returns `true` if the database file has the mark but its log is missing. Call this only if there was no
/// log before `conn` was opened, which creates an empty one.
pub(crate) fn lacks_log(conn: &Connection, database: &Path) -> rusqlite::Result<bool> {
    // Within this transaction, no other process can copy its log to the file and remove the mark.
    let reading = conn.unchecked_transaction()?;
    reading.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    let is_log_missing = || is_in(size(database)) && size(&log_path(database)) == 0;
    let seems_missing = is_log_missing();
    reading.finish()?;
    if !seems_missing {
        return Ok(false);
    }

    // A writer adds the mark just before its first commit to the log. Once this connection has the write
    // lock, that writer has done both.
    match Transaction::new_unchecked(conn, TransactionBehavior::Immediate) {
        Ok(writing) => {
            let is_missing = is_log_missing();
            writing.finish()?;
            Ok(is_missing)
        }
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::ReadOnly) => {
            let began = Instant::now();
            while is_log_missing() && began.elapsed() < COMMIT_TIMEOUT {
                sleep(LOCK_POLL);
            }
            Ok(is_log_missing())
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
