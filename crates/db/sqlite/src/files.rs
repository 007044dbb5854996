//! The files of an open store, and the check that their paths still lead to them (DB-01).
//!
//! Commits are in the write-ahead log until a checkpoint copies them to the database file, and processes coordinate
//! through the log's index (`-shm`). SQLite does not notice when somebody removes or replaces one of these two: it
//! continues with a file that no longer has a name, and every later commit is lost when the process ends.
//!
//! The check reads metadata only. Closing a descriptor of the database file or of the index would drop SQLite's locks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    pairing::mark,
    system::{Identity, identity},
};

/// The identities of the files that this process has open.
#[derive(Default)]
pub(crate) struct Files {
    /// The database file, its log and the log's index, in that order, as far as they exist.
    list: Vec<TrackedFile>,
    /// The database file had the [`mark`] of a backup when it was opened.
    was_backup: bool,
}

struct TrackedFile {
    path: PathBuf,
    /// The device and the inode.
    id: (u64, u64),
}

impl Files {
    /// Records the identities of the database's files. A connection must be open, so that SQLite does not remove them.
    /// A file that is only read may have no log.
    pub(crate) fn of(database: &Path) -> Self {
        let files = store_files(database).into_iter().filter_map(|path| {
            let id = identity(&path).ok()?.id;
            Some(TrackedFile { path, id })
        });
        Self {
            list: files.collect(),
            was_backup: mark::is_of_backup(size(database)),
        }
    }

    /// Fails with the first path that leads to another file by now, or to none. Returns the size of the database file.
    pub(crate) fn check(&self) -> Result<u64, &Path> {
        let mut database_size = None;
        for file in &self.list {
            let found = identity(&file.path)
                .ok()
                .filter(|found| self.is_same(file, found));
            // Every file must be unchanged, but only the size of the first, the database file, is kept.
            database_size = database_size.or(Some(found.ok_or(file.path.as_path())?.size));
        }
        Ok(database_size.unwrap_or(0))
    }

    /// Returns `true` if the commits of a log that was removed or replaced can be rescued. SQLite still has that log
    /// open, and may copy it to the database file if that file is the same, and no other process has begun a new log.
    pub(crate) fn may_save_log(&self) -> bool {
        let [database, log, index] = self.list.as_slice() else {
            return false;
        };
        let is_new = |file: &TrackedFile| {
            identity(&file.path).is_ok_and(|found| found.id != file.id && found.size > 0)
        };
        identity(&database.path).is_ok_and(|found| self.is_same(database, &found))
            && !is_new(log)
            && !is_new(index)
    }

    /// Returns `true` if `found` is still the file that was opened. A backup that is copied over the database file
    /// keeps the inode, so it is recognised by its mark (`pairing/mark.rs`).
    fn is_same(&self, file: &TrackedFile, found: &Identity) -> bool {
        let is_database = self.list[0].path == file.path;
        // Wine extends a file one byte too far and then truncates it, so the mark of a file that needs its log briefly
        // looks like a backup's. Wine opens no file meanwhile, so the second read of the size sees the final one.
        let is_backup = || mark::is_of_backup(found.size) && mark::is_of_backup(size(&file.path));
        // A database file that has gained the mark of a backup since the open was overwritten.
        found.id == file.id && (!is_database || self.was_backup || !is_backup())
    }
}

/// The paths of a database file, its write-ahead log and the log's index.
pub fn store_files(database: &Path) -> [PathBuf; 3] {
    [database.to_owned(), log_path(database), index_path(database)]
}

/// The path of a database's write-ahead log.
pub(crate) fn log_path(database: &Path) -> PathBuf {
    with_suffix(database, "-wal")
}

/// The path of the index of a database's write-ahead log.
pub(crate) fn index_path(database: &Path) -> PathBuf {
    with_suffix(database, "-shm")
}

/// The size of a file, or 0 if there is none.
pub(crate) fn size(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

/// The path of a database file with a suffix appended.
pub fn with_suffix(database: &Path, suffix: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn db_01_a_log_mark_that_is_being_added_is_not_taken_for_a_backup() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.db");
        let database = fs::File::create(&path).unwrap();
        database.set_len(4096).unwrap();
        let files = Files::of(&path);

        database.set_len(4098).unwrap();
        let overshot = identity(&path).unwrap();
        assert!(!files.is_same(&files.list[0], &overshot));
        database.set_len(4097).unwrap();
        assert!(files.is_same(&files.list[0], &overshot));
    }
}
