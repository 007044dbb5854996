//! Keeps a database file and its write-ahead log together (DB-60 to DB-63).
//!
//! SQLite applies any log that it finds beside a file, and does not notice that one is missing. Either mistake
//! silently loses commits. So the writer leaves two pieces of evidence, which an open examines:
//!
//! - The *mark* (`pairing/mark.rs`) is extra bytes after the file's last page. It says that the file needs its log.
//!   The file's size reveals it. A backup has a mark of another length, which `mark::is_in` does not count.
//! - A *stamp* (`pairing/stamp.rs`) is a row with a random id and the id of the stamp that it replaces. It reaches
//!   the file only through the log, so it tells which log belongs to the file.
//!
//! For example, a log whose commits replace stamp A with B, and then B with C, continues a file that has A, B or C. It
//! is *foreign* to a file with any other stamp.
//!
//! # Invariants
//!
//! 1. A marked file has a log that is not empty. The mark is added after a commit that no checkpoint can have
//!    copied yet, and SQLite removes it when a checkpoint in any program has copied everything.
//! 2. The file's stamp is one that its log makes or replaces. That holds at every instant, also in the middle of
//!    a checkpoint: SQLite flushes the log before it copies a page, and flushes the file before it reuses the log.
//! 3. A handle's first commit to each log makes a stamp, and so does the last commit before the handle's
//!    checkpoints. A log from an earlier or a later moment therefore violates invariant 2.
//!    Other commits make no stamp.
//! 4. A file that is not in WAL mode, such as a backup, has no log.
//! 5. If the log has a copy of the database's first page, the `schema_version` in that copy is at least the file's.
//!    This holds even for a log without stamps, whichever program wrote it.
//!
//! An open fails only if it has proof that invariant 1, 2, 4 or 5 is violated. No crash and no other
//! program's commit can cause that. Other programs and older releases leave less evidence, and then the log is applied.

mod log;
pub(crate) mod mark;
pub(crate) mod stamp;
mod writing;

use std::path::Path;

use rusqlite::Connection;

pub(crate) use self::writing::{CommitEvidence, Stamper, stamp_before_checkpoint};
use crate::{
    Error, checkpoint,
    connection::page_size,
    files::{log_path, size},
    system::{self, lock_holders},
};

/// The state of the log before the first connection changes it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogState {
    /// There is no log, and the file has no mark.
    Unneeded,
    /// There is no log, but the file has the mark.
    Missing,
    /// A process has the store open, or may have.
    InUse,
    /// The last process exited without closing the store, or the files were copied.
    Abandoned,
}

impl LogState {
    /// Examines the files of the database at this path, without opening it.
    pub(crate) fn of(database: &Path) -> Self {
        let is_marked = mark::is_in(size(database));
        match log_path(database).exists() {
            false if is_marked => Self::Missing,
            false => Self::Unneeded,
            true if lock_holders::has_any(database) => Self::InUse,
            true => Self::Abandoned,
        }
    }
}

/// Refuses a log that does not continue the file (DB-60). Call this before any connection reads the file, which
/// would apply the log. It changes no file and takes no lock.
pub(crate) fn check_log(database: &Path, log: LogState) -> Result<(), Error> {
    if size(&log_path(database)) == 0 {
        return Ok(());
    }

    // Reading the header costs a descriptor that must stay open, because closing it would drop SQLite's locks. So
    // `needs_no_log` is called only if the file may be a copy that was put beside another file's log.
    let may_be_copy = log == LogState::Abandoned || mark::is_of_backup(size(database));
    // A process that has the store open has applied the log already. `InUse` is certain only on systems that list their
    // file locks.
    let is_applied = log == LogState::InUse && lock_holders::ARE_KNOWN;
    // The first condition is a violation of invariant 4, and the second of invariant 2 or 5.
    if may_be_copy && needs_no_log(database) || !is_applied && stamp::contradicts_log(database) {
        return Err(Error::ForeignLog(database.to_owned()));
    }
    Ok(())
}

/// Returns `true` for a SQLite file that is not in WAL mode.
pub(crate) fn needs_no_log(database: &Path) -> bool {
    /// The byte of the header that is 2 in WAL mode, and 1 otherwise.
    const WRITE_VERSION: usize = 18;
    let mut header = [0; WRITE_VERSION + 1];
    system::read_header(database, &mut header).is_ok()
        && header.starts_with(b"SQLite format 3\0")
        && header[WRITE_VERSION] == 1
}

/// Returns `true` if the file has the mark but its log is missing (DB-62). An empty log counts as missing, because
/// any connection creates one, including `conn`.
pub(crate) fn lacks_log(conn: &Connection, database: &Path, log: LogState) -> rusqlite::Result<bool> {
    if !mark::is_in(size(database)) {
        return Ok(false);
    }

    // Within this transaction, no other process can both remove the mark and empty the log.
    let reading = conn.unchecked_transaction()?;
    // The transaction takes its read lock only with its first read.
    reading.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
    let file_size = size(database);
    // A mark of the present format proves that a commit was made. Older releases add their mark before the commit, so
    // theirs counts only if there was no log file at all.
    let needs_frames = mark::follows_commit(file_size, page_size(conn)?)
        || mark::is_in(file_size) && log == LogState::Missing;
    let is_missing = needs_frames && size(&log_path(database)) == 0;
    reading.finish()?;
    Ok(is_missing)
}

/// Returns `true` if the file has the mark although it has every commit of the log. A power cut has then lost the
/// commit for which the mark was added, or an older release has added the mark and failed to commit. Only a new commit
/// lets a checkpoint remove the mark.
fn has_stale_mark(conn: &Connection, database: &Path) -> bool {
    mark::is_in(size(database)) && checkpoint::is_complete(conn)
}

/// Returns `true` if a stamp must be committed before the next checkpoint: the log's last commit has made none
/// (invariant 3), or the mark is stale and needs a new commit.
pub(crate) fn is_stamp_due(conn: &Connection, database: &Path) -> bool {
    // Frames are numbered from 1, so their count is also the number of the last one.
    let frames = checkpoint::progress(conn).map_or(0, |progress| progress.frames);
    frames > 0 && !stamp::is_in_frame(database, frames) || has_stale_mark(conn, database)
}

/// Call this before closing a connection that has made no final stamp. SQLite checkpoints and removes the log
/// when the last connection closes, and a checkpoint without a stamp would violate invariant 3. So this keeps the log
/// of a marked file for the next writer.
pub(crate) fn spare_unstamped_log(conn: &Connection, database: &Path) {
    if mark::is_in(size(database)) && is_stamp_due(conn, database) {
        checkpoint::keep_log(conn);
    }
}

/// Call this before closing the writer's connection. If the writer could not remove a stale mark, the log must stay,
/// or the next open would take the marked file for one that has lost its log (invariant 1).
pub(crate) fn spare_log_of_stale_mark(conn: &Connection, database: &Path) {
    if has_stale_mark(conn, database) {
        checkpoint::keep_log(conn);
    }
}

#[cfg(all(test, target_os = "linux", not(esker_portable)))]
mod tests {
    use super::*;

    #[test]
    fn db_60_the_check_keeps_the_locks_of_this_process() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.db");
        let app = Connection::open(&path).unwrap();
        app.execute_batch("PRAGMA journal_mode = wal; CREATE TABLE esker_schema (component, version)")
            .unwrap();

        check_log(&path, LogState::Abandoned).unwrap();
        assert!(lock_holders::has_any(&path));
    }
}
