//! Free space on the disk (DB-05).
//!
//! Deleting needs space too, because the log grows with every commit. So the database file stops growing before the disk is
//! full: SQLite then refuses statements that need new pages, and accepts those that reuse free ones.
//!
//! Bulk data stops a little earlier still, so that the writes which free space, or which record a decision, always fit (DB-20).

use std::time::Duration;

use rusqlite::Connection;

use crate::{
    Database, Error, Options, Savepoint, Snapshot, filesystem, options::PAGE_SIZE, shared::Shared, system,
};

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
    /// The pages that it may have now, unless only SQLite limits them.
    pub(crate) limit: Option<u32>,
}

impl Growth {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            max_pages: options.max_pages.unwrap_or(MOST_PAGES),
            is_stopped: false,
            limit: options.max_pages,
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
        self.limit = (max_pages < MOST_PAGES).then_some(max_pages);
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

/// The share of the file that a write may fill. Writes without a [`Headroom`] may fill all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// New data. It leaves two shares free.
    Bulk,
    /// Moderation and withdrawals. They leave one.
    Urgent,
}

impl Priority {
    /// The pages that must stay free.
    fn reserved(self, limit: u32) -> u32 {
        let share = (limit / 32).clamp(8, SLACK / 2);
        match self {
            Self::Bulk => 2 * share,
            Self::Urgent => share,
        }
    }
}

/// The pages in use, and the pages of the file.
fn pages(conn: &Connection) -> rusqlite::Result<(u32, u32)> {
    let all: u32 = conn.query_row("PRAGMA page_count", [], |row| row.get(0))?;
    let free: u32 = conn.query_row("PRAGMA freelist_count", [], |row| row.get(0))?;
    Ok((all.saturating_sub(free), all))
}

/// The limit of the file, and the pages that were in use when a write began.
#[derive(Debug)]
pub struct Headroom(Option<(u32, u32)>);

impl Headroom {
    /// Call this before the write. It costs nothing while the file has no limit.
    pub fn measure(savepoint: &Savepoint<'_>) -> Result<Self, Error> {
        let Some(limit) = savepoint.page_limit() else {
            return Ok(Self(None));
        };
        let (used, all) = pages(savepoint.connection())?;
        // Another process may have had a higher limit.
        Ok(Self(Some((limit.max(all), used))))
    }

    /// Fails with [`Error::DiskFull`] if the write has taken reserved pages. The caller rolls it back.
    pub fn check(self, savepoint: &mut Savepoint<'_>, priority: Priority) -> Result<(), Error> {
        let Some((limit, before)) = self.0 else {
            return Ok(());
        };
        let (used, _) = pages(savepoint.connection())?;
        if used > before && limit.saturating_sub(used) < priority.reserved(limit) {
            savepoint.note_no_space();
            return Err(Error::DiskFull);
        }
        Ok(())
    }
}

/// Fails with [`Error::DiskFull`] if the file has reached [`Options::max_pages`] as far as bulk data is concerned.
pub async fn check_free_space(database: &Database) -> Result<(), Error> {
    let Some(limit) = database.shared().options.max_pages else {
        return Ok(());
    };
    let read = |snapshot: &mut Snapshot<'_>| Ok::<_, Error>(pages(snapshot.connection())?);
    let (used, all) = database.read(Duration::MAX, read).await?;
    let limit = limit.max(all);
    // Refused writes leave some space, since each needs several pages.
    let needed = Priority::Bulk.reserved(limit) + Priority::Urgent.reserved(limit).min(32);
    if limit - used < needed {
        return Err(Error::DiskFull);
    }
    Ok(())
}
