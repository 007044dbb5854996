//! Gives the free pages of a file back to the disk (DB-10).
//!
//! SQLite keeps the pages of deleted rows for later ones. In a file that notes where each page is referred to, it can move the last
//! pages to the free places and cut the file, some pages at a time. New files are made so. An older one is written anew once, which
//! takes its lock for as long as that lasts, and as much space again.

use std::{
    fs::OpenOptions,
    thread::sleep,
    time::{Duration, Instant},
};

use rusqlite::{Connection, OpenFlags, wal::CheckpointMode};
use tokio::sync::oneshot;

use crate::{
    Database, Error, Savepoint, Snapshot, checkpoint, integrity,
    open::{connect, page_size},
    savepoint::write_header,
    scrub,
    shared::Shared,
    system::{self, lock_holders},
};

/// The pages that one write moves or cuts off. That takes some milliseconds.
const SLICE: u64 = 250;

/// The pages that are scrubbed under one lock, and the pause in which others write.
const SCRUBBED: usize = 1024;
const PAUSE: Duration = Duration::from_millis(3);

/// The time for which scrubbing waits for a long read.
const LONG_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for reading the numbers of pages.
const READ: Duration = Duration::from_secs(10);

/// The value of `PRAGMA auto_vacuum` for a file that can be cut in slices.
const INCREMENTAL: i64 = 2;

struct Pages {
    all: u64,
    free: u64,
    size: u64,
}

impl Pages {
    fn read(conn: &Connection) -> rusqlite::Result<Self> {
        let number = |pragma: &str| conn.query_row(&format!("PRAGMA {pragma}"), [], |row| row.get(0));
        Ok(Self {
            all: number("page_count")?,
            free: number("freelist_count")?,
            size: page_size(conn)?,
        })
    }

    fn bytes(&self) -> u64 {
        self.all * self.size
    }
}

impl Database {
    /// Gives free pages back to the disk, while others read and write. `report` gets the number of pages that are done, and that of
    /// all. Returns the size of the database before and after, in bytes. The file itself shrinks with the next complete copy of the
    /// log, about a second later. Then it erases what is left of deleted rows, or warns that a long read prevents that (DB-26).
    ///
    /// A file that an older version has made is written anew once. That fails with [`Error::OthersUse`] while another process has it
    /// open, and with [`Error::NeedsApplication`] if a table needs an application's own code.
    pub async fn compact(&self, mut report: impl FnMut(u64, u64) + Send) -> Result<(u64, u64), Error> {
        let read = |snapshot: &mut Snapshot<'_>| {
            let conn = snapshot.connection();
            let mode: i64 = conn.query_row("PRAGMA auto_vacuum", [], |row| row.get(0))?;
            Ok::<_, Error>((Pages::read(conn)?, mode))
        };
        let (before, mode) = self.read(READ, read).await?;
        if mode != INCREMENTAL {
            self.on_thread(write_anew).await?;
        }
        let (total, mut left) = (before.free, self.read(READ, read).await?.0);
        let mut done = 0;
        // Others may free pages all the time.
        while left.free > 0 && done < total {
            left = self.write(cut).await?;
            done += SLICE;
            report(done.min(total), total);
        }
        if !self.on_thread(erase).await? {
            tracing::warn!(
                "deleted content may still be in the file, because {} is reading an old snapshot; compact again after that",
                lock_holders::readers(self.path())
            );
        }
        Ok((before.bytes(), left.bytes()))
    }

    async fn on_thread<T: Send + 'static>(&self, work: fn(&Shared) -> Result<T, Error>) -> Result<T, Error> {
        let (caller, answer) = oneshot::channel();
        let shared = self.shared().clone();
        self.shared().spawn("esker-compact".to_owned(), move || {
            drop(caller.send(work(&shared)));
        })?;
        answer.await.unwrap_or(Err(Error::Lost))
    }
}

/// Moves the last pages to free places, and cuts them off.
fn cut(savepoint: &mut Savepoint<'_>) -> Result<Pages, Error> {
    let conn = savepoint.connection();
    // The log mark is added by commits that change a row.
    conn.execute("UPDATE esker_schema SET version = version", [])?;
    let mut vacuum = conn.prepare_cached(&format!("PRAGMA incremental_vacuum({SLICE})"))?;
    // There is an empty row for each page.
    let mut pages = vacuum.query([])?;
    while pages.next()?.is_some() {}
    Ok(Pages::read(conn)?)
}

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
/// With the write lock and a log that is all copied, nobody writes the file.
fn erase(shared: &Shared) -> Result<bool, Error> {
    let path = &shared.location.path;
    let failed = |error| Error::io(path, error);
    let locker = connect_writer(shared)?;
    let copier = connect_writer(shared)?;
    copier.busy_timeout(PAUSE)?;
    // A connection opens the log with its first read.
    Pages::read(&copier)?;
    let file = system::keep_open(
        OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .map_err(failed)?,
    );
    let mut next = Some(0);
    let mut progress_at = Instant::now();
    while progress_at.elapsed() < LONG_READ_TIMEOUT {
        sleep(PAUSE);
        let Some(first) = next else {
            match shared.checkpoint(&copier, CheckpointMode::TRUNCATE) {
                Err(Error::Busy) => continue,
                done => return done.map(|_| true),
            }
        };
        locker.execute_batch("BEGIN IMMEDIATE")?;
        shared.check_files()?;
        if shared.copy_log(&copier) {
            next = None;
            if let Some(mut pages) = scrub::Pages::of(&file).map_err(failed)? {
                pages.scrub(first..first + SCRUBBED).map_err(failed)?;
                next = Some(first + SCRUBBED).filter(|next| *next <= pages.count);
                // Other connections then drop their cached pages, which they could write back.
                if pages.has_changed {
                    write_header(&locker)?;
                }
            }
            progress_at = Instant::now();
        }
        locker.execute_batch("COMMIT").map_err(Error::of_commit)?;
    }
    Ok(false)
}

fn write_anew(shared: &Shared) -> Result<(), Error> {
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
