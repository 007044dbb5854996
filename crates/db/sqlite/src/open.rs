//! Opens the file: the checks before it, its settings and its migration.
//!
//! SQLite notices neither a missing log nor a log from another moment, so an open examines the mark and the stamp
//! (`pairing.rs`). It also looks for [`RestoreEvidence`], after which the store's counters jump (`history.rs`).

use std::{
    fs,
    path::{Path, PathBuf, absolute},
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};

use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags};

use crate::{
    Error, Options, Schema, Synchronous,
    busy_timeout::{BusyTimeout, LOCK_POLL},
    checkpoint,
    connection::{Location, WriterConnection, connect, set_cache},
    damaged_log, epoch,
    files::{Files, log_path, size},
    filesystem,
    history::{self, RestoreEvidence},
    library,
    options::PAGE_SIZE,
    pairing::{self, LogState, mark, stamp},
    path_check, schema,
    stats::Counters,
    system::{self, lock_holders},
    wakes,
};

/// The time that a process which is opening the store may take from its first lock on the database file to its lock on
/// the log's index. Meanwhile it looks like a process that uses another log.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// An open file: the writer's connection, and the location that readers connect to.
pub(crate) struct OpenedFile {
    pub(crate) writer: WriterConnection,
    pub(crate) location: Location,
    /// The identities of the database file, its log and its index, to detect later that one was replaced or removed.
    pub(crate) files: Files,
}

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

/// Opens the file at this absolute path. Unless the options say `read_only`, it creates a missing file and
/// brings its tables up to date.
pub(crate) fn open(
    path: PathBuf,
    options: &Options,
    schemas: &[Schema],
    counters: &Arc<Counters>,
) -> Result<OpenedFile, Error> {
    library::check(rusqlite::version_number())?;
    path_check::check(&path)?;
    filesystem::check(&path)?;
    refuse_other_name(&path, options)?;
    let log = LogState::of(&path);
    pairing::check_log(&path, log)?;

    let mut location = Location {
        path,
        immutable: false,
        lacks_log: false,
    };
    let opened = if options.read_only {
        open_read_only(&mut location, options, schemas, counters, log)
    } else {
        // Create a missing file with private permissions, which SQLite also gives to the log. If the file cannot be
        // created, SQLite fails too, and `path_check::explain` finds the reason.
        let is_new = system::create_private(&location.path).is_ok();
        if is_new && history::note_path(&location.path).exists() {
            tracing::warn!(path = %location.path.display(), "there was a store here before; if it is lost, restore a backup");
        }

        let prepared = open_writable(&location, options, schemas, counters, log);
        if prepared.is_err() && is_new && fs::metadata(&location.path).is_ok_and(|file| file.len() == 0) {
            // A failed start leaves no empty store.
            let _ = fs::remove_file(&location.path);
        }
        prepared
    };
    let writer = opened.map_err(|error| path_check::explain(&location.path, options.read_only, error))?;

    let files = if location.immutable {
        Files::default()
    } else {
        Files::of(&location.path)
    };
    Ok(OpenedFile {
        writer,
        location,
        files,
    })
}

/// Refuses a file that a process has opened by another name, such as a hard link (DB-08). SQLite names the log after
/// the file, so that process uses another log, and the pages of the two logs would be mixed.
fn refuse_other_name(path: &Path, options: &Options) -> Result<(), Error> {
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

/// Opens the writer's connection, and checks and migrates the file.
fn open_writable(
    location: &Location,
    options: &Options,
    schemas: &[Schema],
    counters: &Arc<Counters>,
    log: LogState,
) -> Result<WriterConnection, Error> {
    // Every store also has the tables for wakes between processes and for the detection of restores.
    let schemas = [&[wakes::SCHEMA, history::SCHEMA], schemas].concat();
    let create = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    let mut conn = connect(location, create, options)?;
    let busy_timeout = BusyTimeout::new(options.busy_timeout);
    conn.busy_handler(Some(busy_timeout.handler()))?;

    let began = Instant::now();
    // `evidence` outlives a retry, because a failed attempt may already have removed its traces from the file.
    let mut evidence = None;
    loop {
        let prepared = check_and_find_evidence(&conn, &location.path, options, log, &mut evidence)
            .and_then(|()| prepare_file(&mut conn, &location.path, options, &schemas, evidence))
            .and_then(|()| stamp_found_file(&conn, &location.path, log, evidence));
        match prepared {
            // SQLite does not wait where that could cause a deadlock, for example when two processes change the journal
            // mode.
            Err(Error::Busy) if began.elapsed() < options.busy_timeout => sleep(LOCK_POLL),
            Err(error) => {
                keep_log_after_failure(&conn, &location.path, log);
                return Err(error);
            }
            Ok(()) => break,
        }
    }

    // The migration ran with the options' `synchronous` level. From here on, the flusher makes commits
    // durable.
    conn.pragma_update(None, "synchronous", "normal")?;
    WriterConnection::new(conn, busy_timeout, counters)
}

/// Keeps the log for the next writer after a failed open. When the last connection closes, SQLite would checkpoint and
/// remove the log, even if it does not end with a stamp.
///
/// If the file's real log is missing, the present one is only the empty log that this open has created, and is not
/// kept.
fn keep_log_after_failure(conn: &Connection, path: &Path, log: LogState) {
    if matches!(pairing::lacks_log(conn, path, log), Ok(false)) {
        pairing::spare_unstamped_log(conn, path);
    }
}

/// Opens a file for reading only (DB-07).
fn open_read_only(
    location: &mut Location,
    options: &Options,
    schemas: &[Schema],
    counters: &Arc<Counters>,
    log: LogState,
) -> Result<WriterConnection, Error> {
    let log_bytes = size(&log_path(&location.path));

    let conn = match connect_and_check(location, options, schemas, log) {
        // SQLite cannot create the log or its index here. Without a log, it needs neither.
        Err(Error::Sqlite(cause)) if path_check::is_refusal(&cause) && log_bytes == 0 => {
            location.immutable = true;
            connect_and_check(location, options, schemas, log)?
        }
        opened => opened?,
    };
    WriterConnection::new(conn, BusyTimeout::new(options.busy_timeout), counters)
}

/// Connects for a read-only handle. Warns if the file has lost commits, and fails if its tables are out of date.
fn connect_and_check(
    location: &mut Location,
    options: &Options,
    schemas: &[Schema],
    log: LogState,
) -> Result<Connection, Error> {
    // The connection is opened for writing, because only such a connection removes the log and its index when it is the
    // last one to close.
    let conn = connect(location, OpenFlags::SQLITE_OPEN_READ_WRITE, options)?;
    conn.busy_timeout(options.busy_timeout)?;
    check_owner(&conn, &location.path, options)?;

    let path = &location.path;
    location.lacks_log = pairing::lacks_log(&conn, path, log)?;
    if location.lacks_log {
        warn_of_missing_log(path);
    } else if log == LogState::Abandoned && damaged_log::has_lost_commits(&conn, path) {
        // The log must stay, so that the next writer detects the damage too.
        checkpoint::keep_log(&conn);
        RestoreEvidence::DamagedLog.warn(path);
    } else if history::is_behind_note(&conn, path) {
        RestoreEvidence::BehindNote.warn(path);
    }

    schema::check(&conn, schemas).inspect_err(|_| keep_log_after_failure(&conn, path, log))?;
    Ok(conn)
}

/// Refuses a file that is not a database, and another program's file unless the options adopt it.
fn check_owner(conn: &Connection, path: &Path, options: &Options) -> Result<(), Error> {
    schema::is_ours(conn, path, options.adopt)
        .map(drop)
        .map_err(|error| match &error {
            Error::Sqlite(cause) if cause.sqlite_error_code() == Some(ErrorCode::NotADatabase) => {
                Error::NotADatabase(path.to_owned())
            }
            _ => error,
        })
}

fn warn_of_missing_log(path: &Path) {
    tracing::warn!(
        path = %path.display(),
        "the newest writes are missing: the store was copied without its write-ahead log, or the log was removed"
    );
}

/// Refuses a file that must not be written, and sets `evidence` if the file may have lost commits, as a restored
/// copy has. This must run before [`prepare_file`], which removes the evidence.
fn check_and_find_evidence(
    conn: &Connection,
    path: &Path,
    options: &Options,
    log: LogState,
    evidence: &mut Option<RestoreEvidence>,
) -> Result<(), Error> {
    // This comes first: a foreign file must not be changed.
    check_owner(conn, path, options)?;
    if conn.is_readonly(MAIN_DB)? {
        return Err(Error::NotWritable(path.to_owned()));
    }

    if pairing::lacks_log(conn, path, log)? {
        if !options.accept_missing_log {
            return Err(Error::MissingLog(path.to_owned()));
        }
        warn_of_missing_log(path);
        *evidence = Some(RestoreEvidence::MissingLog);
    } else if log == LogState::Abandoned && damaged_log::has_lost_commits(conn, path) {
        *evidence = Some(RestoreEvidence::DamagedLog);
    } else if history::has_table(conn)? && !has_wal_mode(conn)? {
        // The file has Esker's tables but is not in WAL mode, like a copy from `VACUUM INTO` or `.dump`.
        *evidence = Some(RestoreEvidence::Copy);
    } else if mark::is_of_backup(size(path)) && matches!(epoch::read(conn), Ok(None)) {
        // The epoch is a random number that a backup chooses at its first write, so this backup is still unchanged.
        *evidence = Some(RestoreEvidence::Backup);
    }

    // If the process that abandoned the log failed to flush it, the system's cache has frames that the disk lacks. No
    // commit may follow those frames, so a checkpoint copies them first. On a system that does not list file locks, a
    // log that seems in use may be abandoned too.
    if log == LogState::Abandoned || log == LogState::InUse && !lock_holders::ARE_KNOWN {
        checkpoint::try_copy(conn, path)?;
    }
    Ok(())
}

fn has_wal_mode(conn: &Connection) -> rusqlite::Result<bool> {
    conn.query_row("PRAGMA journal_mode", [], |row| {
        Ok(row.get_ref(0)?.as_str()? == "wal")
    })
}

/// Switches the file to WAL mode, configures the connection and migrates the tables. The counters jump if the file
/// was restored (DB-23).
fn prepare_file(
    conn: &mut Connection,
    path: &Path,
    options: &Options,
    schemas: &[Schema],
    evidence: Option<RestoreEvidence>,
) -> Result<(), Error> {
    if !has_wal_mode(conn)? {
        conn.pragma_update(None, "page_size", PAGE_SIZE)?;
        // Free pages can be given back in slices (see `compact.rs`).
        conn.pragma_update(None, "auto_vacuum", "incremental")?;
        let mode: String = conn.query_row("PRAGMA journal_mode = wal", [], |row| row.get(0))?;
        if mode != "wal" {
            return Err(Error::NoWal {
                path: path.to_owned(),
                mode,
            });
        }
    }

    set_cache(conn, options.writer_cache)?;
    let synchronous = match options.synchronous {
        Synchronous::Full => "full",
        Synchronous::Normal => "normal",
    };
    conn.pragma_update(None, "synchronous", synchronous)?;
    conn.pragma_update(None, "foreign_keys", true)?;
    // The writer decides when to checkpoint, see wal.rs.
    conn.query_row("PRAGMA wal_autocheckpoint = 0", [], |_| Ok(()))?;
    let limit = i64::try_from(options.wal_limit).unwrap_or(i64::MAX);
    conn.query_row(&format!("PRAGMA journal_size_limit = {limit}"), [], |_| Ok(()))?;
    if let Some(pages) = options.max_pages {
        conn.query_row(&format!("PRAGMA max_page_count = {pages}"), [], |_| Ok(()))?;
    }

    schema::migrate(conn, path, options.adopt, schemas)?;
    history::jump_if_restored(conn, path, evidence)
}

/// Gives a new stamp to a file that was restored, or whose abandoned log does not end with a stamp. The checkpoint
/// after it also removes any mark, unless a reader keeps it from completing.
fn stamp_found_file(
    conn: &Connection,
    path: &Path,
    log: LogState,
    evidence: Option<RestoreEvidence>,
) -> Result<(), Error> {
    let lacks_stamp = log == LogState::Abandoned && pairing::is_stamp_due(conn, path);
    if !lacks_stamp && evidence.is_none() && !mark::is_of_backup(size(path)) {
        return Ok(());
    }

    // Errors other than a failed flush are ignored, because the store must also open on a full disk.
    if let Err(error @ Error::Flush { .. }) = stamp::commit(conn, path) {
        return Err(error);
    }
    checkpoint::try_copy(conn, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_08_every_connection_asks_macos_to_flush_the_drive() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location {
            path: folder.path().join("a.db"),
            immutable: false,
            lacks_log: false,
        };
        let conn = connect(&location, OpenFlags::default(), &Options::default()).unwrap();
        assert_eq!(conn.query_row("PRAGMA fullfsync", [], |row| row.get(0)), Ok(true));
    }
}
