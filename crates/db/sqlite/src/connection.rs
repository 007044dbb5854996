//! Opens the connections to a file, each with its settings.

use std::{
    ffi::c_int,
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use rusqlite::{Connection, OpenFlags, config::DbConfig};

use crate::{
    Error, Options, busy_timeout::BusyTimeout, options::PAGE_SIZE, pairing::Stamper, stats::Counters,
};

/// The writer's connection, and the values that its callbacks read.
pub(crate) struct WriterConnection {
    pub(crate) conn: Connection,
    /// Allows the next commit. Any other commit is turned into a rollback.
    pub(crate) may_commit: Arc<AtomicBool>,
    /// Set by each commit that added pages to the log.
    pub(crate) has_grown_log: Arc<AtomicBool>,
    pub(crate) busy_timeout: BusyTimeout,
    pub(crate) stamper: Stamper,
}

impl WriterConnection {
    pub(crate) fn new(
        mut conn: Connection,
        busy_timeout: BusyTimeout,
        counters: &Arc<Counters>,
    ) -> Result<Self, Error> {
        let may_commit = Arc::new(AtomicBool::new(false));
        let gate = may_commit.clone();
        // A hook that returns `true` turns the commit into a rollback. This keeps a caller's closure from committing
        // the shared transaction.
        conn.commit_hook(Some(move || !gate.swap(false, Relaxed)))?;

        let has_grown_log = Arc::new(AtomicBool::new(false));
        let counters = counters.clone();
        let grown = has_grown_log.clone();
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
            has_grown_log,
            busy_timeout,
        })
    }

    pub(crate) fn allow_commit(&self) {
        self.may_commit.store(true, Relaxed);
    }
}

/// The location of an open file, for further connections.
#[derive(Debug, Clone)]
pub(crate) struct FileLocation {
    pub(crate) path: PathBuf,
    /// True if SQLite may assume that the file never changes. It then needs neither the log nor its index,
    /// which it cannot create on a read-only file system.
    pub(crate) immutable: bool,
    /// True if the file was opened read-only although the log with its newest commits is missing (DB-62).
    pub(crate) lacks_log: bool,
}

/// Opens a read-only connection to a file that [`open`](crate::open::open) has opened. It has SQLite's own page cache
/// of 2 MB.
pub(crate) fn open_reader(location: &FileLocation, options: &Options) -> Result<Connection, Error> {
    let conn = connect(location, OpenFlags::SQLITE_OPEN_READ_ONLY, options)?;
    conn.busy_timeout(options.busy_timeout)?;
    conn.pragma_update(None, "query_only", true)?;
    Ok(conn)
}

/// Opens a connection without reading the file. One thread uses it, so SQLite needs no mutex for it. The
/// location's path is always a file name, never a URI.
pub(crate) fn connect(
    location: &FileLocation,
    flags: OpenFlags,
    options: &Options,
) -> Result<Connection, Error> {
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
