//! Compaction: returns the file's free pages to the file system (DB-10), and erases deleted content (DB-26).
//!
//! SQLite keeps the pages of deleted rows for reuse, so a file never shrinks by itself. Compaction has three steps:
//!
//! 1. Esker creates files with `auto_vacuum = INCREMENTAL`. Any other file is converted once by a full `VACUUM`,
//!    which holds the write lock throughout and needs disk space for a second copy.
//! 2. `PRAGMA incremental_vacuum` moves the last pages into free ones and truncates the file. Each write handles a
//!    slice of the pages, so other writes run in between.
//! 3. *Scrubbing* overwrites the unused bytes within the remaining pages (`scrub.rs`), and the log is emptied. A read
//!    of an old snapshot keeps a checkpoint from completing, and so delays this step.

use std::{
    fs::OpenOptions,
    thread::sleep,
    time::{Duration, Instant},
};

use rusqlite::{Connection, OpenFlags, wal::CheckpointMode};
use tokio::sync::oneshot;

use crate::{
    Database, Error, Savepoint, Snapshot, checkpoint,
    connection::{connect, page_size},
    integrity,
    savepoint::write_header,
    scrub::Scrubber,
    shared::Shared,
    system::{self, lock_holders},
};

/// The pages that one write moves or cuts off. That takes some milliseconds.
const VACUUM_PAGES: u64 = 250;

/// The pages that are scrubbed while the write lock is held once.
const SCRUB_PAGES: usize = 1024;

/// The pause between two slices of scrubbing, in which others can write.
const SCRUB_PAUSE: Duration = Duration::from_millis(3);

/// The time for which scrubbing waits for a long read.
const LONG_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for reading the numbers of pages.
const READ_BUDGET: Duration = Duration::from_secs(10);

/// The value of `PRAGMA auto_vacuum` that allows `PRAGMA incremental_vacuum`.
const INCREMENTAL: i64 = 2;

/// The numbers of all pages and of free pages in the database, and the size of a page in bytes.
struct PageCounts {
    all: u64,
    free: u64,
    page_size: u64,
}

impl PageCounts {
    fn read(conn: &Connection) -> rusqlite::Result<Self> {
        let number = |pragma: &str| conn.query_row(&format!("PRAGMA {pragma}"), [], |row| row.get(0));
        Ok(Self {
            all: number("page_count")?,
            free: number("freelist_count")?,
            page_size: page_size(conn)?,
        })
    }

    fn bytes(&self) -> u64 {
        self.all * self.page_size
    }
}

impl Database {
    /// Returns free pages to the file system, while others read and write. `report` gets the number of pages that are
    /// done, and their total. Returns the size of the database before and after, in bytes.
    ///
    /// The file itself shrinks with the next complete checkpoint, about a second later. The call also erases what is
    /// left of deleted rows, or warns that a long read prevents that (DB-26).
    ///
    /// A file without `auto_vacuum = INCREMENTAL`, as older versions made them, is rebuilt once. That fails with
    /// [`Error::OthersUse`] while another process has the file open. It fails with [`Error::NeedsApplication`] if a
    /// table that an application has added uses code that only the application has, such as a custom SQL function.
    pub async fn compact(&self, mut report: impl FnMut(u64, u64) + Send) -> Result<(u64, u64), Error> {
        let read = |snapshot: &mut Snapshot<'_>| {
            let conn = snapshot.connection();
            let auto_vacuum: i64 = conn.query_row("PRAGMA auto_vacuum", [], |row| row.get(0))?;
            Ok::<_, Error>((PageCounts::read(conn)?, auto_vacuum))
        };
        let (before, auto_vacuum) = self.read(READ_BUDGET, read).await?;
        if auto_vacuum != INCREMENTAL {
            self.on_thread(rebuild).await?;
        }

        let total = before.free;
        let (mut counts, _) = self.read(READ_BUDGET, read).await?;
        let mut done = 0;
        // The total bounds the loop, because other writers may keep freeing pages.
        while counts.free > 0 && done < total {
            counts = self.write(vacuum_slice).await?;
            done += VACUUM_PAGES;
            report(done.min(total), total);
        }

        if !self.on_thread(scrub_file).await? {
            tracing::warn!(
                "deleted content may still be in the file, because {} is reading an old snapshot; compact again after that",
                lock_holders::readers(self.path())
            );
        }
        Ok((before.bytes(), counts.bytes()))
    }

    /// Runs blocking work on a thread of its own.
    async fn on_thread<T: Send + 'static>(&self, work: fn(&Shared) -> Result<T, Error>) -> Result<T, Error> {
        let (caller, answer) = oneshot::channel();
        let shared = self.shared().clone();
        self.shared().spawn("esker-compact".to_owned(), move || {
            drop(caller.send(work(&shared)));
        })?;
        answer.await.unwrap_or(Err(Error::Lost))
    }
}

/// Moves up to [`VACUUM_PAGES`] pages from the end of the file into free ones, and truncates the file.
fn vacuum_slice(savepoint: &mut Savepoint<'_>) -> Result<PageCounts, Error> {
    let conn = savepoint.connection();
    // This update changes no value, but counts as a changed row. Only such a commit marks the file as needing its log,
    // which lets a later open detect a missing log (see `pairing.rs`).
    conn.execute("UPDATE esker_schema SET version = version", [])?;

    let mut vacuum = conn.prepare_cached(&format!("PRAGMA incremental_vacuum({VACUUM_PAGES})"))?;
    // The statement does its work as it is stepped, and returns an empty row for each page.
    let mut pages = vacuum.query([])?;
    while pages.next()?.is_some() {}
    Ok(PageCounts::read(conn)?)
}

/// Opens a further connection that can write. Closing it causes no checkpoint.
fn connect_writer(shared: &Shared) -> Result<Connection, Error> {
    let conn = connect(
        &shared.location,
        OpenFlags::SQLITE_OPEN_READ_WRITE,
        &shared.options,
    )?;
    conn.busy_timeout(shared.options.busy_timeout)?;
    checkpoint::keep_log(&conn);
    Ok(conn)
}

/// Scrubs the file in slices, and empties the log. Returns `false` if a long read prevents that.
///
/// Scrubbing writes to the file directly. That is safe while one connection holds the write lock and the log is
/// checkpointed completely, because no checkpoint has anything to write then.
fn scrub_file(shared: &Shared) -> Result<bool, Error> {
    let path = &shared.location.path;
    let failed = |error| Error::io(path, error);
    // `locker` holds the write lock. `copier` runs the checkpoints, which a connection cannot do inside a transaction.
    let locker = connect_writer(shared)?;
    let copier = connect_writer(shared)?;
    copier.busy_timeout(SCRUB_PAUSE)?;
    // A connection opens the log with its first read.
    PageCounts::read(&copier)?;

    // The descriptor is never closed, because that would drop SQLite's locks on the file.
    let file = system::keep_open(
        OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .map_err(failed)?,
    );

    // The first page of the next slice, or `None` when only the log is left to empty.
    let mut next = Some(0);
    let mut progress_at = Instant::now();
    while progress_at.elapsed() < LONG_READ_TIMEOUT {
        sleep(SCRUB_PAUSE);
        let Some(first) = next else {
            match shared.checkpoint(&copier, CheckpointMode::TRUNCATE) {
                Err(Error::Busy) => continue,
                done => return done.map(|_| true),
            }
        };

        locker.execute_batch("BEGIN IMMEDIATE")?;
        shared.check_files()?;
        // After an incomplete checkpoint, this slice is tried again.
        if shared.copy_log(&copier) {
            next = None;
            // Each slice reads the file's header anew, because writes may have changed the number of pages. The result
            // is `None` for a format that cannot be scrubbed, which leaves only the log to empty.
            if let Some(mut scrubber) = Scrubber::of(&file).map_err(failed)? {
                scrubber.scrub(first..first + SCRUB_PAGES).map_err(failed)?;
                next = Some(first + SCRUB_PAGES).filter(|next| *next <= scrubber.page_count);
                // Other connections may have cached the unscrubbed pages, and could write them back. They drop their
                // caches after a commit that writes something, so this one rewrites the header with the same content.
                if scrubber.has_changed {
                    write_header(&locker)?;
                }
            }
            progress_at = Instant::now();
        }
        locker.execute_batch("COMMIT").map_err(Error::of_commit)?;
    }
    Ok(false)
}

/// Rewrites the whole file with `VACUUM`, which turns `auto_vacuum` on.
fn rebuild(shared: &Shared) -> Result<(), Error> {
    if let Some(others) = lock_holders::others(&shared.location.path) {
        return Err(Error::OthersUse(others));
    }

    let conn = connect_writer(shared)?;
    // The copy may be larger than the memory.
    conn.pragma_update(None, "temp_store", "file")?;
    conn.pragma_update(None, "auto_vacuum", "incremental")?;
    conn.execute_batch("VACUUM").map_err(|error| match error {
        // This form would repeat the table's whole definition.
        rusqlite::Error::SqlInputError { msg, .. } => Error::NeedsApplication(msg),
        error if integrity::needs_application(&error) => Error::NeedsApplication(error.to_string()),
        error => error.into(),
    })?;

    // The log has become as large as the database.
    shared.checkpoint(&conn, CheckpointMode::TRUNCATE).map(drop)
}
