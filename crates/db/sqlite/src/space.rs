//! Free space on the disk (DB-05).
//!
//! Deleting needs room too, because the log grows with every commit. So the database file stops growing before the disk is
//! full: SQLite then refuses statements that need new pages, and accepts those that reuse free ones.

use rusqlite::Connection;

use crate::{Error, Options, filesystem, options::PAGE_SIZE, shared::Shared, system};

/// The largest default reserve.
const RESERVE: u64 = 64 << 20;

/// The pages by which the file may still grow when there is little space, because a deletion can need some.
const SLACK: u32 = 256;

/// The largest number of pages that SQLite supports.
const MOST_PAGES: u32 = 0xFFFF_FFFE;

/// Limits the size of the database file.
pub(crate) struct Growth {
    max_pages: u32,
    /// The file does not grow now.
    pub(crate) is_stopped: bool,
}

impl Growth {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            max_pages: options.max_pages.unwrap_or(MOST_PAGES),
            is_stopped: false,
        }
    }

    /// Stops or allows the growth, as the free space demands. The connection has a transaction.
    pub(crate) fn check(&mut self, conn: &Connection, shared: &Shared) -> rusqlite::Result<()> {
        let stop = is_low(shared);
        if stop == self.is_stopped {
            return Ok(());
        }
        let max_pages = if stop {
            let pages: u32 = conn.query_row("PRAGMA page_count", [], |row| row.get(0))?;
            pages.saturating_add(SLACK).min(self.max_pages)
        } else {
            self.max_pages
        };
        conn.query_row(&format!("PRAGMA max_page_count = {max_pages}"), [], |_| Ok(()))?;
        self.is_stopped = stop;
        Ok(())
    }
}

/// Returns `true` if the disk has less free space than the reserve and the log need together.
pub(crate) fn is_low(shared: &Shared) -> bool {
    let Ok(disk) = system::disk(&shared.location.path) else {
        return false;
    };
    let reserve = shared.options.disk_reserve.unwrap_or(RESERVE.min(disk.total / 8));
    let log = shared.counters.wal_pages.get() * u64::from(PAGE_SIZE);
    // Some file systems do not tell their size.
    disk.total > 0 && disk.free < reserve.saturating_add(log)
}

/// Fails if the file system is read-only, or has too little space to store more.
pub(crate) fn check_writable(shared: &Shared) -> Result<(), Error> {
    let file = &shared.location.path;
    if filesystem::is_read_only(file) {
        return Err(Error::ReadOnlyFileSystem(file.clone()));
    }
    if is_low(shared) {
        return Err(Error::DiskFull);
    }
    Ok(())
}
