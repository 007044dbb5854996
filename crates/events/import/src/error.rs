//! The reasons why an import ends early. An invalid event is not one of them.

use std::{io, path::PathBuf};

use esker_db_sqlite::rusqlite;
use zip::result::ZipError;

use crate::{source::LAYERS_MAX, splitter::SplitError};

/// The reason why an import ended early.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The source with this name, such as a file, could not be read to its end.
    #[error("cannot read {0}")]
    Source(String, #[source] SourceError),
    /// The store could not write the event at this line of the source `name`.
    #[error("{name}:{line}: the store failed: {reason}")]
    Store { name: String, line: u64, reason: String },
    #[error("an event verification thread exited early")]
    VerifierExited,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The reason why a source cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("it is a folder; name the files in it, as in {}", .0.join("*").display())]
    Folder(PathBuf),
    /// The format is known, but cannot be imported. The text describes it.
    #[error("it is {0}")]
    Unsupported(&'static str),
    /// Archives and compressions are nested too deeply.
    #[error("it is packed more than {LAYERS_MAX} times; unpack it first")]
    TooManyLayers,
    #[error("the zip archive is incomplete or damaged")]
    DamagedZip(#[source] ZipError),
    #[error("unpack it with `unzip` or `7z x`")]
    UnsupportedZip(#[source] ZipError),
    /// An archive has this `-wal` or `-shm` file, so its SQLite database may be incomplete without it.
    #[error("{0} belongs to a database that was in use; unpack the archive, and import the database's file")]
    DatabaseInUse(String),
    #[error("cannot make a temporary copy in TMPDIR")]
    TemporaryCopy(#[source] io::Error),
    /// Reading the archive's member with this path failed.
    #[error("{0}")]
    InArchive(String, #[source] Box<Self>),
    #[error(transparent)]
    Text(#[from] SplitError),
    #[error(transparent)]
    Database(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}
