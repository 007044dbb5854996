//! The reasons why a backup or a restore fails.

use std::{io, path::PathBuf};

use esker_relay::{
    ServiceError,
    internal::{CommandError, CopyError},
};
use esker_support::format::bytes;

pub(crate) type Result<T, E = BackupError> = std::result::Result<T, E>;

/// A backup or a restore has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("cannot use {}", .0.display())]
    Folder(PathBuf, #[source] io::Error),
    #[error("cannot open {}", .0.display())]
    Open(PathBuf, #[source] esker_db_sqlite::Error),
    #[error("it would take {} of the {} that are free, which leaves the store little space to grow", bytes(*.size), bytes(*.free))]
    LowDiskSpace { size: u64, free: u64 },
    #[cfg(feature = "media")]
    #[error("cannot copy the uploaded files to {}", .0.display())]
    Uploads(PathBuf, #[source] ServiceError),
    #[cfg(not(feature = "media"))]
    #[error(
        "the store has uploaded files, but this build cannot store files; rebuild with `--features media`"
    )]
    UploadsUnsupported,
    #[error("that is no backup of Esker; for an export, use `esker import`")]
    NotABackup,
    #[error("the backup has neither events nor queues")]
    Empty,
    #[error("the backup is damaged ({0}); try an older one")]
    Damaged(String),
    #[error("cannot copy the backup")]
    Copy(#[source] esker_db_sqlite::Error),
    /// The prepared copy still has commits in its write-ahead log, so it cannot replace the store.
    #[error("the restored store could not be written completely, so nothing was changed; is the disk full?")]
    Incomplete,
    /// Other processes have the store open. The text names them.
    #[error("the store is in use by {0}; stop that first, or use --merge to bring back only what is missing")]
    InUse(String),
    #[error("nothing was changed")]
    Unchanged(#[source] Box<Self>),
    #[error(transparent)]
    Relay(#[from] ServiceError),
    #[error(transparent)]
    Database(#[from] esker_db_sqlite::Error),
    #[error(transparent)]
    Events(#[from] esker_events_api::Error),
    #[error(transparent)]
    Coordination(#[from] esker_coord::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<CommandError> for BackupError {
    fn from(error: CommandError) -> Self {
        Self::Relay(error.into())
    }
}

impl From<CopyError> for BackupError {
    fn from(error: CopyError) -> Self {
        Self::Relay(error.into())
    }
}
