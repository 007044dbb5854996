//! The note beside a store, which tells how far it has come. A restore replaces the store, and leaves the note.
//!
//! It is one line of three numbers. It is only a hint, so it is never flushed, and one that cannot be parsed is ignored.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _, Write as _},
    path::{Path, PathBuf},
};

use crate::{files::with_suffix, system};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) id: i64,
    pub(super) jumped_to: i64,
    /// Grows with each commit that moves a counter.
    pub(super) count: i64,
}

impl Progress {
    /// Returns `true` for a later state of the same store.
    pub(super) fn is_ahead_of(self, other: Self) -> bool {
        self.id == other.id && (self.jumped_to, self.count) > (other.jumped_to, other.count)
    }
}

/// The path of the note that tells whether a store has gone back.
pub fn note_path(database: &Path) -> PathBuf {
    with_suffix(database, "-seen")
}

pub(super) fn read(database: &Path) -> Option<Progress> {
    let text = fs::read_to_string(note_path(database)).ok()?;
    let numbers = text.split_whitespace().map(|number| number.parse().ok());
    let [id, jumped_to, count] = numbers.collect::<Option<Vec<i64>>>()?.try_into().ok()?;
    Some(Progress { id, jumped_to, count })
}

#[derive(Default)]
pub(super) struct Note {
    file: Option<File>,
    written: Option<Progress>,
}

impl Note {
    pub(super) fn write(&mut self, database: &Path, progress: Progress) {
        if self.written.replace(progress) != Some(progress)
            && let Err(error) = self.overwrite(database, progress)
        {
            tracing::debug!(%error, "cannot write the note that would reveal a restore");
        }
    }

    fn overwrite(&mut self, database: &Path, Progress { id, jumped_to, count }: Progress) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(open(database)?),
        };
        file.rewind()?;
        file.write_all(format!("{id:20} {jumped_to:20} {count:20}\n").as_bytes())
    }
}

fn open(database: &Path) -> io::Result<File> {
    let path = note_path(database);
    let is_new = system::create_private(&path).is_ok();
    // Root may run a command in a folder where another user can create links.
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let file = OpenOptions::new().write(true).open(path)?;
    if is_new {
        system::share_access(&file, &fs::metadata(database)?)?;
    }
    Ok(file)
}
