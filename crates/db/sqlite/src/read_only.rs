//! Opens a file for a command that only reads, so that a backup stays as it is (DB-30).
//!
//! A read-only handle cannot upgrade old tables. A live store is then opened for writing. A backup would be changed
//! by that, so a temporary copy of it is upgraded instead.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, Weak},
};

use tracing::subscriber::{NoSubscriber, with_default};

use crate::{Database, Error, Options, Schema, pairing, system};

/// The most recent temporary copy, while it is in use. A command that opens a backup twice shares this copy.
static LATEST_COPY: Mutex<Weak<TemporaryCopy>> = Mutex::new(Weak::new());

/// Returns `true` for a SQLite file that is not in WAL mode: a backup, or the result of `VACUUM INTO`. The first open for
/// writing turns such a file into a live store.
pub fn is_backup(path: &Path) -> bool {
    path.is_file() && pairing::needs_no_log(path)
}

/// Opens a file read-only. Tables that are missing or old are brought up to date as by [`open_sparing_backup`].
pub fn open_for_reading(path: &Path, mut options: Options, schemas: &[Schema]) -> Result<Database, Error> {
    options.read_only = true;
    match Database::open(path, options.clone(), schemas) {
        Err(outdated @ (Error::NoTables(_) | Error::OldTables { .. })) => {
            open_sparing_backup(path, options, schemas).map_err(|error| match error {
                // The caller only asked to read, so the outdated tables are the more useful error.
                Error::NotWritable(_) => outdated,
                error => error,
            })
        }
        opened => opened,
    }
}

/// Opens a live store for writing. For a backup it opens a temporary copy, which is removed when the handle is closed or
/// dropped.
pub fn open_sparing_backup(path: &Path, mut options: Options, schemas: &[Schema]) -> Result<Database, Error> {
    options.read_only = false;
    if !is_backup(path) {
        return Database::open(path, options, schemas);
    }

    // Open the backup itself first, so that an error names the backup and not its copy. One such error is a
    // write-ahead log beside it that belongs to another database.
    let read_only = Options {
        read_only: true,
        ..options.clone()
    };
    Database::open(path, read_only, &[])?;

    let copy = TemporaryCopy::of(path)?;
    // Logging is off, because the open would report that the store was restored and upgraded.
    let database = with_default(NoSubscriber::new(), || {
        Database::open(&copy.file(), options, schemas)
    })?;
    // The handle keeps the copy alive until it closes.
    database.handle.set_copy(Some(copy));
    Ok(database)
}

/// A private copy of a backup in the system's temporary folder. Dropping it removes the copy.
pub(crate) struct TemporaryCopy {
    backup: PathBuf,
    folder: PathBuf,
}

impl TemporaryCopy {
    /// Returns the latest copy if it is of this backup, and otherwise makes one.
    fn of(backup: &Path) -> Result<Arc<Self>, Error> {
        let mut latest = LATEST_COPY.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(copy) = latest.upgrade().filter(|copy| copy.backup == backup) {
            return Ok(copy);
        }

        let parent = std::env::temp_dir();
        let copy = Arc::new(Self::create(backup, &parent).map_err(|error| {
            let advice = format!(
                "cannot make a temporary copy of the backup here ({error}); set TMPDIR to another folder"
            );
            Error::io(&parent, io::Error::other(advice))
        })?);
        *latest = Arc::downgrade(&copy);
        Ok(copy)
    }

    fn create(backup: &Path, parent: &Path) -> io::Result<Self> {
        let folder = parent.join(format!("esker-read-{:016x}", fastrand::u64(..)));
        fs::create_dir(&folder)?;
        let copy = Self {
            backup: backup.to_owned(),
            folder,
        };

        // `fs::copy` would keep the permissions of the backup, which may be read-only or readable by all.
        system::create_private(&copy.file())?;
        io::copy(&mut File::open(backup)?, &mut File::create(copy.file())?)?;
        Ok(copy)
    }

    fn file(&self) -> PathBuf {
        self.folder.join("copy.db")
    }
}

impl Drop for TemporaryCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            tracing::warn!(%error, folder = %self.folder.display(), "cannot remove the temporary copy of a backup");
        }
    }
}
