//! The note: the file `STORE-seen`, which holds the newest version of the store that any writer has seen.
//!
//! A restore replaces the store but leaves the note, so the note then has a later version than the store. The note
//! is one line of three numbers. It is only a hint: it is never flushed, and it is ignored if it cannot be parsed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _, Write as _},
    path::{Path, PathBuf},
};

use crate::{files::with_suffix, system};

/// Identifies a store, and orders its states in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoreVersion {
    /// The random number that all copies of the store share.
    pub(super) id: i64,
    /// The target of the last jump of the counters, or 0.
    pub(super) jumped_to: i64,
    /// Grows with each commit that moves a counter.
    pub(super) count: i64,
}

impl StoreVersion {
    /// Returns `true` for a later state of the same store.
    pub(super) fn is_ahead_of(self, other: Self) -> bool {
        self.id == other.id && (self.jumped_to, self.count) > (other.jumped_to, other.count)
    }
}

/// The path of the file that reveals a restore of this store.
pub fn note_path(database: &Path) -> PathBuf {
    with_suffix(database, "-seen")
}

/// The version in the store's note, if it has a valid one.
pub(super) fn read(database: &Path) -> Option<StoreVersion> {
    let text = fs::read_to_string(note_path(database)).ok()?;
    let numbers = text.split_whitespace().map(|number| number.parse().ok());
    let [id, jumped_to, count] = numbers.collect::<Option<Vec<i64>>>()?.try_into().ok()?;
    Some(StoreVersion { id, jumped_to, count })
}

/// Writes the note, and keeps its file open.
#[derive(Default)]
pub(super) struct NoteWriter {
    file: Option<File>,
    /// The version of the last attempt to write, whether or not it succeeded.
    written: Option<StoreVersion>,
}

impl NoteWriter {
    /// Writes the version, unless it was the last one written. A failure is only logged.
    pub(super) fn write(&mut self, database: &Path, version: StoreVersion) {
        if self.written.replace(version) != Some(version)
            && let Err(error) = self.overwrite(database, version)
        {
            tracing::debug!(%error, "cannot write the note that would reveal a restore");
        }
    }

    fn overwrite(
        &mut self,
        database: &Path,
        StoreVersion { id, jumped_to, count }: StoreVersion,
    ) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(open(database)?),
        };

        // The numbers have a fixed width, so each line covers the previous one completely.
        file.rewind()?;
        file.write_all(format!("{id:20} {jumped_to:20} {count:20}\n").as_bytes())
    }
}

/// Opens the note for writing. A new one gets the owner and the permissions of the database file.
fn open(database: &Path) -> io::Result<File> {
    let path = note_path(database);
    let is_new = system::create_private(&path).is_ok();

    // Root may run a command in a folder where another user can create links. Following one would overwrite its target.
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }

    let file = OpenOptions::new().write(true).open(path)?;
    if is_new {
        system::share_access(&file, &fs::metadata(database)?)?;
    }
    Ok(file)
}
