//! Free space on the disk (DB-05).
//!
//! Deleting needs space too, because the write-ahead log grows with every commit. So the database file stops growing
//! before the disk is full: SQLite then refuses statements that need new pages, and accepts those that reuse free ones.
//!
//! Bulk data stops a little earlier still, so that the writes which free space, or which record a moderator's decision,
//! always fit (DB-20).
//!
//! `GrowthLimit` sets the file's limit for the writer thread. `PageReserve` reserves the last pages below that limit,
//! according to a write's `Priority`.

use std::time::Duration;

use rusqlite::Connection;

use crate::{
    Database, Error, Options, Savepoint, Snapshot, filesystem, options::PAGE_SIZE, shared::Shared, system,
};

/// The most bytes that are kept free on the disk, unless the options set a reserve.
const MAX_DEFAULT_RESERVE: u64 = 64 << 20;

/// The pages by which the file may still grow when there is little space, because a deletion can need some.
const SLACK_PAGES: u32 = 256;

/// The largest number of pages that SQLite supports.
const SQLITE_MAX_PAGES: u32 = 0xFFFF_FFFE;

/// Limits the size of the database file.
pub(crate) struct GrowthLimit {
    /// The limit from the options, which applies while the disk has enough space.
    max_pages: u32,
    /// The disk is low on space, so the file may not grow.
    pub(crate) is_low_on_space: bool,
    /// The number of pages that the file may have now, or `None` if only SQLite's maximum applies.
    pub(crate) limit: Option<u32>,
}

impl GrowthLimit {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            max_pages: options.max_pages.unwrap_or(SQLITE_MAX_PAGES),
            is_low_on_space: false,
            limit: options.max_pages,
        }
    }

    /// Sets `max_page_count` when the disk becomes low on space, and resets it afterwards. Call it in a transaction.
    pub(crate) fn check(&mut self, conn: &Connection, shared: &Shared) -> rusqlite::Result<()> {
        let stop = is_low(shared);
        if stop == self.is_low_on_space {
            return Ok(());
        }

        let max_pages = if stop {
            let pages: u32 = conn.query_row("PRAGMA page_count", [], |row| row.get(0))?;
            pages.saturating_add(SLACK_PAGES).min(self.max_pages)
        } else {
            self.max_pages
        };
        conn.query_row(&format!("PRAGMA max_page_count = {max_pages}"), [], |_| Ok(()))?;

        self.is_low_on_space = stop;
        self.limit = (max_pages < SQLITE_MAX_PAGES).then_some(max_pages);
        Ok(())
    }
}

/// Returns `true` if the disk has less free space than the reserve and the log need together.
pub(crate) fn is_low(shared: &Shared) -> bool {
    let Ok(disk) = system::disk(&shared.location.path) else {
        return false;
    };

    // By default, a small disk gives at most an eighth of its size to the reserve.
    let reserve = shared
        .options
        .disk_reserve
        .unwrap_or(MAX_DEFAULT_RESERVE.min(disk.total / 8));
    // A checkpoint can grow the database file by the size of the log.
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

/// The share of the file that a write may fill. Writes without a [`PageReserve`] may fill all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// New data. It leaves twice as many pages free as an urgent write.
    Bulk,
    /// Moderation, deletion requests and requests to vanish. They leave a 32nd of the file's limit free, but between 8
    /// and 128 pages.
    Urgent,
}

impl Priority {
    /// The pages that must stay free.
    fn reserved(self, limit: u32) -> u32 {
        // The upper bound keeps the reserve of bulk writes, which is twice this share, within `SLACK_PAGES`.
        let share = (limit / 32).clamp(8, SLACK_PAGES / 2);
        match self {
            Self::Bulk => 2 * share,
            Self::Urgent => share,
        }
    }
}

struct PageUsage {
    used: u32,
    all: u32,
}

fn pages(conn: &Connection) -> rusqlite::Result<PageUsage> {
    let all: u32 = conn.query_row("PRAGMA page_count", [], |row| row.get(0))?;
    let free: u32 = conn.query_row("PRAGMA freelist_count", [], |row| row.get(0))?;
    Ok(PageUsage {
        used: all.saturating_sub(free),
        all,
    })
}

/// Keeps a write from taking the pages that are reserved for more urgent ones.
#[derive(Debug)]
pub struct PageReserve(Option<LimitedFile>);

/// A file that has a limit, when a write begins. Both numbers are in pages.
#[derive(Debug)]
struct LimitedFile {
    limit: u32,
    used_before: u32,
}

impl PageReserve {
    /// Call this before the write. It costs nothing while the file has no limit.
    pub fn measure(savepoint: &Savepoint<'_>) -> Result<Self, Error> {
        let Some(limit) = savepoint.page_limit() else {
            return Ok(Self(None));
        };
        let PageUsage { used, all } = pages(savepoint.connection())?;
        // The file can exceed the limit already, if another process has had a higher one.
        Ok(Self(Some(LimitedFile {
            limit: limit.max(all),
            used_before: used,
        })))
    }

    /// Fails with [`Error::DiskFull`] if the write has taken reserved pages. The caller rolls it back.
    pub fn check(self, savepoint: &mut Savepoint<'_>, priority: Priority) -> Result<(), Error> {
        let Some(LimitedFile { limit, used_before }) = self.0 else {
            return Ok(());
        };
        let used = pages(savepoint.connection())?.used;
        if used > used_before && limit.saturating_sub(used) < priority.reserved(limit) {
            // This tells the writer thread of the refusal, even if the caller hides the error.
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
    let PageUsage { used, all } = database.read(Duration::MAX, read).await?;
    let limit = limit.max(all);

    // Each write needs several pages, so bulk writes are refused before the free pages are down to their reserve. A
    // margin of up to 32 pages makes such a file count as full.
    let needed = Priority::Bulk.reserved(limit) + Priority::Urgent.reserved(limit).min(32);
    if limit - used < needed {
        return Err(Error::DiskFull);
    }
    Ok(())
}
