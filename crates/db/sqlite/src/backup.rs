//! Online backups: copies of one snapshot, made while others write (DB-06).
//!
//! A restored backup lacks the later commits, whose offsets and ids clients may have seen. Two signs reveal a backup:
//! its [`epoch`] is retired, and it has a [`mark`] of two bytes.
//!
//! # Invariants
//!
//! - The copy has a temporary name until it is verified and flushed. A backup that fails or is stopped leaves no file.
//! - A backup never replaces an existing file.
//! - The copy needs no write-ahead log, and holds nothing of deleted rows (DB-26).
//! - The copy is recognisable as a backup, so its counters jump when it becomes a store (`history.rs`).

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    thread::sleep,
};

use rusqlite::{
    Connection, OpenFlags,
    backup::{Backup, StepResult},
};

use crate::{
    Error, Options,
    busy_timeout::LOCK_POLL,
    connection::{FileLocation, open_reader, page_size},
    epoch,
    files::{index_path, log_path},
    integrity,
    pairing::mark,
    path_check,
    scrub::Scrubber,
    system,
};

/// The pages that are copied between two reports of progress.
const PAGES_PER_STEP: i32 = 2_000;

/// Copies the newest snapshot of a store to a new file, checks the copy, and then gives it its name. `progress` gets the
/// number of copied bytes, and returns `false` to stop. Returns `false` if it was stopped.
pub(crate) fn back_up(
    store: &FileLocation,
    options: &Options,
    to: &Path,
    mut progress: impl FnMut(u64) -> bool,
) -> Result<bool, Error> {
    check_destination(to)?;
    let copy = UnfinishedCopy::create(to)?;

    let source = open_reader(store, options)?;
    // All steps share one read transaction. Otherwise each commit of another process would restart the copy.
    source.execute_batch("BEGIN")?;
    if !source
        .prepare("SELECT 1 FROM sqlite_schema WHERE name = 'esker_schema'")?
        .exists([])?
    {
        return Err(Error::NoTables("Esker"));
    }

    let page_size = page_size(&source)?;
    let mut target = copy.connect()?;
    {
        let backup = Backup::new(&source, &mut target)?;
        loop {
            let state = backup.progress();
            let pages = u64::try_from(state.pagecount - state.remaining).unwrap_or(0);
            if !progress(pages * page_size) {
                return Ok(false);
            }
            match backup.step(PAGES_PER_STEP)? {
                StepResult::Done => break,
                StepResult::More => {}
                // The source is locked at the moment.
                _ => sleep(LOCK_POLL),
            }
        }
    }
    drop(source);

    epoch::retire(&target)?;
    verify(&target)?;

    // Remove the free pages, which may have the content of deleted rows. The pragma must be stepped to its end.
    target
        .prepare("PRAGMA incremental_vacuum")?
        .query_map([], |_| Ok(()))?
        .collect::<Result<(), _>>()?;
    target.close().map_err(|(_, error)| error)?;

    copy.finish(to)?;
    Ok(true)
}

/// Refuses a path at which no new file can be created.
fn check_destination(to: &Path) -> Result<(), Error> {
    if to.is_dir() {
        // `path_check` would suggest `esker.db`, which may be the store itself.
        return Err(Error::NotAFile {
            path: to.to_owned(),
            is: "is a folder",
            instead: format!(
                "specify a new file, for example {}",
                to.join("backup.db").display()
            ),
        });
    }

    path_check::check(to)?;
    if to.exists() {
        return Err(Error::Exists(to.to_owned()));
    }
    Ok(())
}

/// Makes a copy a single file, without a write-ahead log, and checks that it is intact.
fn verify(copy: &Connection) -> Result<(), Error> {
    copy.pragma_update(None, "locking_mode", "exclusive")?;
    copy.query_row("PRAGMA journal_mode = delete", [], |_| Ok(()))?;
    // Check constraints may call an application's functions, and say nothing about the copy.
    copy.pragma_update(None, "ignore_check_constraints", true)?;
    integrity::check_file(copy)?.map_or(Ok(()), |problem| Err(Error::DamagedCopy(problem)))
}

/// A copy without its final name. Dropping it removes the file.
struct UnfinishedCopy(PathBuf);

impl UnfinishedCopy {
    fn create(to: &Path) -> Result<Self, Error> {
        let mut path = to.as_os_str().to_owned();
        path.push(format!(".unfinished-{:08x}", fastrand::u32(..)));
        let path = PathBuf::from(path);
        system::create_private(&path).map_err(|error| Error::io(to, error))?;
        Ok(Self(path))
    }

    fn connect(&self) -> Result<Connection, Error> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let conn = Connection::open_with_flags(&self.0, flags)?;
        // The file is flushed once, at the end, and removed if anything fails before.
        conn.pragma_update(None, "synchronous", "off")?;
        conn.query_row("PRAGMA journal_mode = off", [], |_| Ok(()))?;
        Ok(conn)
    }

    /// Overwrites the copy's unused bytes with zeros, marks it as a backup, flushes it, and gives it its final name.
    fn finish(&self, to: &Path) -> Result<(), Error> {
        let failed = |error: io::Error| Error::io(to, error);
        let seal = |mut file: File| {
            if let Some(mut scrubber) = Scrubber::of(&file)? {
                scrubber.scrub(0..usize::MAX)?;
            }
            file.seek(SeekFrom::End(0))?;
            file.write_all(&mark::OF_BACKUP)?;
            file.sync_all()
        };
        let file = OpenOptions::new().read(true).write(true).open(&self.0);
        file.and_then(seal).map_err(failed)?;

        match system::rename_new(&self.0, to) {
            // The new name is durable only after its folder is flushed.
            Ok(()) => system::flush_name(to).map_err(|error| {
                let _ = fs::remove_file(to);
                failed(error)
            }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(Error::Exists(to.to_owned())),
            Err(error) => Err(failed(error)),
        }
    }
}

impl Drop for UnfinishedCopy {
    fn drop(&mut self) {
        for path in [log_path(&self.0), index_path(&self.0), self.0.clone()] {
            // After `finish` there is nothing to remove.
            let _ = fs::remove_file(path);
        }
    }
}
