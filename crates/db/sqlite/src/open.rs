//! Opening the file: the checks before it, and the settings of each connection.
//!
//! The *log* is SQLite's write-ahead log (`-wal`). Each of its *frames* holds one version of a page, and a *checkpoint*
//! copies the frames to the database file. The log's *index* is the `-shm` file. A log is *abandoned* if its last
//! process exited without closing the store, or if the files were copied. SQLite notices neither a missing log nor a
//! log from another moment, so Esker leaves two signs (`pairing.rs`):
//!
//! - The *mark* is extra bytes after the file's last page. It says that the file needs its log, or that it is a backup.
//! - A *stamp* is a row with a random id, which the writer replaces before each checkpoint. It reaches the file only
//!   through the log, so it shows which log belongs to the file.
//!
//! An open also looks for *evidence* that the file has lost commits, for example in a restore. The store's counters
//! then *jump* ahead, so that no offset or id is handed out twice (`history.rs`). One source of evidence is the *note*,
//! a small file beside the store that records the newest state that a writer has seen.
//!
//! An open store has one connection that writes, and several that read. Its *flusher* thread syncs the log to the disk
//! after commits, and its *watcher* thread detects the commits of other processes. To *adopt* a file is to add Esker's
//! tables to another program's database.

use std::{
    ffi::c_int,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf, absolute},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::sleep,
    time::{Duration, Instant},
};

use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags, config::DbConfig};

use crate::{
    Error, Options, Schema, Synchronous,
    busy_timeout::{BusyTimeout, LOCK_POLL},
    checkpoint, damaged_log, epoch,
    files::{Files, log_path, size},
    filesystem,
    history::{self, RestoreEvidence},
    library,
    options::PAGE_SIZE,
    pairing::{self, LogState, Stamper, mark, stamp},
    path_check, schema,
    stats::Counters,
    system::{self, lock_holders},
    wakes,
};

/// The time that a process which is opening the store may take from its first lock on the database file to its lock on
/// the log's index. Meanwhile it looks like a process that uses another log.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// The writer's connection, and the values that its callbacks read.
pub(crate) struct WriterConnection {
    pub(crate) conn: Connection,
    /// Allows the next commit. Any other commit is turned into a rollback.
    pub(crate) may_commit: Arc<AtomicBool>,
    /// Set by each commit that added pages to the log.
    pub(crate) logged: Arc<AtomicBool>,
    pub(crate) busy_timeout: BusyTimeout,
    /// Tracks the stamps that this connection makes before its checkpoints.
    pub(crate) stamper: Stamper,
}

impl WriterConnection {
    fn new(mut conn: Connection, busy_timeout: BusyTimeout, counters: &Arc<Counters>) -> Result<Self, Error> {
        let may_commit = Arc::new(AtomicBool::new(false));
        let gate = may_commit.clone();
        // A hook that returns `true` turns the commit into a rollback. This keeps a caller's closure from committing
        // the shared transaction.
        conn.commit_hook(Some(move || !gate.swap(false, Relaxed)))?;

        let logged = Arc::new(AtomicBool::new(false));
        let counters = counters.clone();
        let grown = logged.clone();
        // An adopted file may have pages of another size.
        let page_size = page_size(&conn)?;
        // SQLite calls this after each commit, with the number of pages in the log.
        conn.wal_hook(Some(move |_: &mut _, pages: c_int| {
            let bytes = u64::try_from(pages).unwrap_or(0) * page_size;
            counters.wal_pages.set(bytes.div_ceil(PAGE_SIZE.into()));
            grown.store(true, Relaxed);
            Ok(())
        }))?;

        Ok(Self {
            stamper: Stamper::new(&conn),
            conn,
            may_commit,
            logged,
            busy_timeout,
        })
    }

    /// Allows the next commit.
    pub(crate) fn allow_commit(&self) {
        self.may_commit.store(true, Relaxed);
    }
}

/// The location of an open file, for further connections.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(crate) path: PathBuf,
    /// True if SQLite may assume that the file never changes. It then needs neither the log nor its index,
    /// which it cannot create on a read-only file system.
    immutable: bool,
    /// True if the file was opened read-only although the log with its newest commits is missing (DB-62).
    pub(crate) lacks_log: bool,
}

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
    check_name(&path, options)?;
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
fn check_name(path: &Path, options: &Options) -> Result<(), Error> {
    // The check below lists the system's file locks, which only Linux allows (`ARE_KNOWN`). That takes 10 ms or more,
    // longer than the rest of an open, so it is skipped if no process has the file open.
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
        let prepared = inspect(&conn, &location.path, options, log, &mut evidence)
            .and_then(|()| prepare_file(&mut conn, &location.path, options, &schemas, evidence))
            .and_then(|()| stamp_found_file(&conn, &location.path, log, evidence));
        match prepared {
            // SQLite does not wait where that could cause a deadlock, for example when two processes change the journal
            // mode.
            Err(Error::Busy) if began.elapsed() < options.busy_timeout => sleep(LOCK_POLL),
            Err(error) => {
                spare_log(&conn, &location.path, log);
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
fn spare_log(conn: &Connection, path: &Path, log: LogState) {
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

    schema::check(&conn, schemas).inspect_err(|_| spare_log(&conn, path, log))?;
    Ok(conn)
}

/// Opens a read-only connection to a file that [`open`] has opened. It has SQLite's own page cache of 2 MB.
pub(crate) fn open_reader(location: &Location, options: &Options) -> Result<Connection, Error> {
    let conn = connect(location, OpenFlags::SQLITE_OPEN_READ_ONLY, options)?;
    conn.busy_timeout(options.busy_timeout)?;
    conn.pragma_update(None, "query_only", true)?;
    Ok(conn)
}

/// Opens a connection without reading the file. One thread uses it, so SQLite needs no mutex for it. The
/// location's path is always a file name, never a URI.
pub(crate) fn connect(location: &Location, flags: OpenFlags, options: &Options) -> Result<Connection, Error> {
    let flags = flags | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let conn = if location.immutable {
        let uri = immutable_uri(&location.path);
        Connection::open_with_flags(uri, flags | OpenFlags::SQLITE_OPEN_URI)?
    } else {
        Connection::open_with_flags(&location.path, flags)?
    };

    conn.set_prepared_statement_cache_capacity(options.statement_cache);
    // Each statement is planned once, not again for other bound values.
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    conn.pragma_update(None, "temp_store", "memory")?;
    // On macOS, a plain `fsync` leaves the data in the drive's cache. Other systems ignore this (CX-08).
    conn.pragma_update(None, "fullfsync", true)?;
    Ok(conn)
}

/// Opens a connection that ignores the log, and neither locks nor changes anything. Unlike a plain descriptor, it can
/// be closed: SQLite defers that while other connections of this process have locks on the file.
pub(crate) fn connect_to_file_alone(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    Connection::open_with_flags(immutable_uri(path), flags)
}

fn immutable_uri(path: &Path) -> String {
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_encoded_bytes() {
        if byte.is_ascii_alphanumeric() || b"/.-_".contains(byte) {
            uri.push(char::from(*byte));
        } else {
            let _ = write!(uri, "%{byte:02X}");
        }
    }
    uri + "?immutable=1"
}

/// The size of the file's pages, in bytes.
pub(crate) fn page_size(conn: &Connection) -> rusqlite::Result<u64> {
    conn.query_row("PRAGMA page_size", [], |row| row.get(0))
}

/// Sets the size of the page cache. Unlike [`connect`], this reads the file.
pub(crate) fn set_cache(conn: &Connection, kib: u32) -> rusqlite::Result<()> {
    // A negative size is in KiB, and a positive one in pages.
    conn.pragma_update(None, "cache_size", -i64::from(kib))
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
fn inspect(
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
