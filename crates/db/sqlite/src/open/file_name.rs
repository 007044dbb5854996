//! Makes sure that all processes use one name for the file. SQLite names the log after it, so two names mean two logs.

use std::{
    fs,
    path::{Path, PathBuf, absolute},
    thread::sleep,
    time::{Duration, Instant},
};

use rusqlite::{Connection, OpenFlags};

use super::has_wal_mode;
use crate::{
    Error, Options,
    busy_timeout::LOCK_POLL,
    files::{log_path, size},
    pairing::mark,
    system::{self, lock_holders},
};

/// The time that a process which is opening the store may take from its first lock on the database file to its lock on
/// the log's index. Meanwhile it looks like a process that uses another log.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// The absolute path of the file, which stays right when the process changes its working folder.
pub(crate) fn file_path(path: &Path) -> Result<PathBuf, Error> {
    let text = path.to_string_lossy();
    if text.is_empty() || text == ":memory:" || text.starts_with("file:") {
        return Err(Error::NotAPath(path.to_owned()));
    }
    let path = absolute(path).map_err(|e| Error::io(path, e))?;
    Ok(follow_links(path))
}

/// The real path of a file that may not exist yet. SQLite keeps the log beside the real file, and so the flusher and the
/// watcher must look there.
fn follow_links(mut path: PathBuf) -> PathBuf {
    // This is Linux's limit. It ends a cycle of links.
    const MAX_LINKS: usize = 40;
    for _ in 0..MAX_LINKS {
        match (fs::read_link(&path), path.parent()) {
            (Ok(target), Some(folder)) => path = folder.join(target),
            _ => break,
        }
    }

    let real_folder = path.parent().and_then(|folder| system::canonicalize(folder).ok());
    match (real_folder, path.file_name()) {
        (Some(folder), Some(name)) => folder.join(name),
        _ => path,
    }
}

/// Refuses a file that a process has opened by another name, such as a hard link (DB-08). SQLite names the log after
/// the file, so that process uses another log, and the pages of the two logs would be mixed.
pub(super) fn refuse_other_name(path: &Path, options: &Options) -> Result<(), Error> {
    // The check below lists the system's file locks. That takes 10 ms or more, longer than the rest of an open, so it
    // is skipped if no process has the file open.
    if lock_holders::ARE_KNOWN && !options.read_only && matches!(is_closed_everywhere(path), Ok(true)) {
        return Ok(());
    }

    let began = Instant::now();
    while let Some(holders) = lock_holders::with_another_log(path) {
        // Another process may be opening the file at this moment.
        if began.elapsed() >= options.busy_timeout.min(OPENING_TIMEOUT) {
            let path = path.to_owned();
            return Err(Error::OtherName { path, holders });
        }
        sleep(LOCK_POLL);
    }
    Ok(())
}

/// Returns `true` only if the file was closed cleanly, and no connection has it open by any name.
///
/// In WAL mode, every connection holds a shared lock on the file. In exclusive locking mode, SQLite locks
/// the file before it creates the log, so it fails without a trace if there is another connection.
fn is_closed_everywhere(path: &Path) -> rusqlite::Result<bool> {
    let size = size(path);
    // The probe is only for an existing file that has neither a mark nor a log. A mark shows in the file's size.
    if size == 0 || mark::is_in(size) || mark::is_of_backup(size) || log_path(path).exists() {
        return Ok(false);
    }

    let probe = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    probe.busy_timeout(Duration::ZERO)?;
    probe.query_row("PRAGMA locking_mode = exclusive", [], |_| Ok(()))?;
    // This first read takes the exclusive lock, and fails if another connection is open.
    has_wal_mode(&probe)
}
