//! The temporary copy in which a restore prepares a backup, and its swap with the store.
//!
//! The copy is on the store's disk, so that a rename can put it in place.
//!
//! # Invariants
//!
//! - The copy is flushed before it gets the store's name.
//! - The present store and its write-ahead log have their new names on the disk before anything is removed.
//! - The present store's log is gone before the copy gets its name, so SQLite never applies that log to the copy.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use esker_db_sqlite::{Database, Error, Options, note_path, store_files};
use esker_support::files::{copy_access, flush_name, unless_missing};
use tempfile::TempDir;

use crate::backup::{BackupError, Result};

/// A database file in a temporary folder beside the store. Dropping this value removes the folder.
pub(super) struct StagedCopy {
    pub(super) file: PathBuf,
    _folder: TempDir,
}

impl StagedCopy {
    /// Creates a temporary folder beside the store. The file in it does not exist yet.
    pub(super) fn empty(store: &Path) -> Result<Self> {
        let store = std::path::absolute(store)?;
        let parent = store.parent().unwrap_or(&store);
        let folder = tempfile::Builder::new()
            .prefix(".esker-restore-")
            .tempdir_in(parent);
        let folder = folder.map_err(|error| BackupError::Folder(parent.to_owned(), error))?;
        Ok(Self {
            file: folder.path().join("esker.db"),
            _folder: folder,
        })
    }

    /// Copies a backup to the disk of the store.
    pub(super) async fn copy(backup: &Path, store: &Path, mut options: Options) -> Result<Self> {
        let staged = Self::empty(store)?;
        options.read_only = true;
        let database = Database::open(backup, options, &[]).map_err(|error| match error {
            Error::NotADatabase(_) | Error::ForeignFile { .. } => BackupError::NotABackup,
            _ => BackupError::Open(backup.to_owned(), error),
        })?;

        let keep_copying = |_| true;
        let copied = database.back_up(&staged.file, keep_copying).await;
        database.close().await;
        copied.map_err(|error| match error {
            Error::DamagedCopy(problem) => BackupError::Damaged(problem),
            Error::NoTables(_) => BackupError::NotABackup,
            _ => BackupError::Copy(error),
        })?;
        Ok(staged)
    }

    /// Gives the copy the store's *note*: the file `STORE-seen`, which records how far the store's counters, such as
    /// offsets, have come. The copy's counters then skip past those values, even if the clock is wrong, so that none is
    /// handed out twice.
    pub(super) fn inherit_note(&self, store: &Path) -> io::Result<()> {
        unless_missing(fs::copy(note_path(store), note_path(&self.file))).map(drop)
    }

    /// Makes the copy the store. Returns the new name of the previous store, if there was one.
    pub(super) fn swap(self, store: &Path) -> Result<Option<PathBuf>> {
        // Closing the copy has emptied its log, unless the checkpoint has failed.
        let [staged, staged_log, _] = store_files(&self.file);
        if staged_log.metadata().is_ok_and(|log| log.len() > 0) {
            return Err(BackupError::Incomplete);
        }

        // The restored store gets the owner and the permissions of the present one.
        let [database, log, log_index] = store_files(store);
        let note = note_path(&self.file);
        if let Ok(present) = database.metadata() {
            for file in [&staged, &note] {
                unless_missing(
                    File::options()
                        .write(true)
                        .open(file)
                        .and_then(|file| copy_access(&file, &present)),
                )?;
            }
        }
        File::options().write(true).open(&staged)?.sync_all()?;

        // Keep the present store, if there is one, under the first unused name
        // `STORE.before-restore-N`.
        let is_free = |name: &PathBuf| {
            store_files(name)
                .iter()
                .all(|file| file.symlink_metadata().is_err())
        };
        let previous_path = (1..=u32::MAX)
            .map(|number| store.with_added_extension(format!("before-restore-{number}")))
            .find(is_free);
        let previous_path = previous_path.filter(|_| database.exists() || log.exists());
        if let Some(previous_path) = &previous_path {
            // A hard link, unlike a rename, leaves a store under the usual name at every moment.
            for (file, name) in [&database, &log].into_iter().zip(store_files(previous_path)) {
                unless_missing(fs::hard_link(file, &name).or_else(|_| fs::rename(file, &name)))?;
            }
            flush_name(previous_path)?;
        }

        unless_missing(fs::remove_file(log))?;
        unless_missing(fs::remove_file(log_index))?;
        flush_name(store)?;

        fs::rename(staged, &database)?;
        unless_missing(fs::rename(note, note_path(store)))?;
        flush_name(store)?;
        Ok(previous_path)
    }
}
