//! The errors of a handle, and whether the failed work was undone.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use esker_db_api::Outcome;
use rusqlite::{ErrorCode, ffi};

/// An operation of the database failed.
///
/// It can be cloned, because a failed commit is the error of every write in it. The text includes the cause, so no
/// variant has a [`source`](std::error::Error::source) that would repeat it.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A statement failed. Earlier statements of the closure are undone when the closure returns an error.
    #[error("SQLite: {0}")]
    Sqlite(Arc<rusqlite::Error>),
    /// The commit failed, and with it every write in it.
    #[error("the commit failed: {0}")]
    Commit(Arc<rusqlite::Error>),
    /// A file could not be flushed to the disk. The commit may be lost in a power cut. The handle refuses all further work:
    /// open the store again when the disk works (DB-21).
    #[error("{path} could not be flushed to disk: {cause}")]
    Flush {
        /// The write-ahead log, or the database file.
        path: PathBuf,
        /// The system's reason.
        cause: Arc<io::Error>,
    },
    /// The disk is full, or the file has the size that [`Options::max_pages`](crate::Options::max_pages) allows.
    /// Nothing was written. Reads still work, and writes work again when there is space.
    #[error("the disk or the database file is full")]
    DiskFull,
    /// Another process kept the file locked for longer than [`Options::busy_timeout`](crate::Options::busy_timeout).
    /// Nothing was done.
    #[error("the database is locked by another process")]
    Busy,
    /// SQLite rolled back the shared transaction because another write in it failed, for example on a full disk.
    /// Nothing was written, and the call can be repeated.
    #[error("the write was rolled back, because another write in the same transaction failed")]
    RolledBack,
    /// The handle was closed.
    #[error("the store is closed")]
    Closed,
    /// This process is a fork of the one that opened the store, and has neither its threads nor its locks. Nothing was
    /// done.
    #[error("the store was opened before this process was forked; open it again in this process")]
    Forked,
    /// The handle's thread ended before it answered. The work may have been done.
    #[error("the database thread exited before it answered; the work may have been done")]
    Lost,
    /// The closure panicked with this message. Its work was undone.
    #[error("the work panicked: {0}")]
    Panicked(String),
    /// A read took longer than its time budget.
    #[error("the query took longer than {0:?}")]
    OverBudget(Duration),
    /// A held transaction was idle for longer than this and was rolled back (CT-05).
    #[error(
        "the transaction was idle for longer than {0:?} and was rolled back; writes outside the transaction \
         block until it ends, so do not wait for one while it is open"
    )]
    IdleTransaction(Duration),
    /// The database file, its write-ahead log or the log's index was replaced or removed while the store was open
    /// (CX-09, DB-01). Nothing more is written.
    #[error("{0} was replaced or removed while the store was open; open the store again")]
    Replaced(PathBuf),
    /// The content of the file was replaced by an earlier state or another store while it was open (DB-24). Nothing more is
    /// written.
    #[error("{0} was restored while the store was open; open the store again")]
    Restored(PathBuf),
    /// The database file was copied without its write-ahead log, or the log was removed, so the newest writes are missing
    /// (DB-62).
    #[error(
        "the newest writes to {0} are missing: it was copied while in use, or its write-ahead log ({0}-wal) \
         was removed. Copy the original with `esker backup`, or put the log back. To use it as it is, run \
         `esker restore --in-place --store {0}`, or open it once with `accept_missing_log`"
    )]
    MissingLog(PathBuf),
    /// The write-ahead log does not continue the database file (DB-60). Nothing was changed.
    #[error(
        "{0}-wal does not continue {0}: it is from another moment or another store, so nothing was changed. \
         If {0} is a backup, or was copied after its processes had stopped, remove {0}-wal and {0}-shm. \
         Otherwise copy the store again with `esker backup`"
    )]
    ForeignLog(PathBuf),
    /// Another process has opened the file by another name, or its log was removed (DB-08). Two logs would damage the file.
    #[error(
        "{path} is already open under another name, with a different write-ahead log, in {holders}: stop \
         that process, or open the store under the same name"
    )]
    OtherName {
        /// The file.
        path: PathBuf,
        /// The processes that have it open.
        holders: String,
    },
    /// SQLite has found pages that are damaged, so writes fail.
    #[error(
        "{0} is damaged: stop the processes that use it and restore it from a backup, or save what is \
         readable with `esker copy` or `esker export`"
    )]
    Damaged(PathBuf),
    /// The handle was opened with [`Options::read_only`](crate::Options::read_only).
    #[error("the store was opened read-only")]
    ReadOnly,
    /// The store has no tables of this component, and a read-only handle cannot create them.
    #[error("the store has no {0} tables yet")]
    NoTables(&'static str),
    /// The tables have an older version, and a read-only handle cannot upgrade them.
    #[error(
        "the store's {component} tables are at version {found}, but reading them requires version {known}: \
         upgrade the store first"
    )]
    OldTables {
        /// The component, see [`Schema`](crate::Schema).
        component: &'static str,
        /// The version in the file.
        found: i64,
        /// The version that this build reads.
        known: i64,
    },
    /// The file has a component's tables, but records no version for them.
    #[error(
        "the store has {0} tables, but `esker_schema` records no version for them; nothing was changed: \
         restore the file from a backup"
    )]
    NoVersion(&'static str),
    /// The tables must be upgraded, but another program uses the store, such as an older version of this one.
    #[error(
        "the store must be upgraded, but {0} is still using it, possibly with another version: stop that \
         process first"
    )]
    InUse(String),
    /// The tables must be upgraded, but these workers of an older version are alive (DB-67).
    #[error("{}: {}", esker_db_api::WorkerRegistry::REFUSAL, .0.join("; "))]
    LiveWorkers(Vec<String>),
    /// The file must be rebuilt to become smaller, but other processes have it open.
    #[error(
        "{0} has the store open: stop that process and try again; this is only needed once, because an \
         older version or another program created the file"
    )]
    OthersUse(String),
    /// The file must be rebuilt to become smaller, but that needs a collation or function of the
    /// application that shares it (DB-19). Nothing was changed.
    #[error(
        "the file must be rewritten once, which needs your application's own code ({0}); nothing was \
         changed. Run `PRAGMA auto_vacuum = INCREMENTAL; VACUUM;` in the application. After that, \
         compacting works without it"
    )]
    NeedsApplication(String),
    /// The destination of a backup exists. A backup never replaces a file.
    #[error("{0} already exists; choose another file, or remove it first")]
    Exists(PathBuf),
    /// A backup was found damaged and was removed.
    #[error("the copy is damaged, and the store itself may be too: {0}")]
    DamagedCopy(String),
    /// An option has an invalid value.
    #[error("option {option}: {reason}")]
    InvalidOption {
        /// The field of [`Options`](crate::Options).
        option: &'static str,
        /// The problem.
        reason: &'static str,
    },
    /// The folder of the file does not exist. Nothing was created.
    #[error("the folder {0} does not exist: create it, or choose a file in an existing folder")]
    NoFolder(PathBuf),
    /// The path leads to something that is not a regular file, such as a folder.
    #[error("{path} {is}; {instead}")]
    NotAFile {
        /// The path.
        path: PathBuf,
        /// The problem, as a predicate of the path.
        is: &'static str,
        /// The remedy.
        instead: String,
    },
    /// The user of this process may not write the file, or not create files in its folder.
    #[error(
        "{0} is not writable by this process's user; a store needs write access to its file and to the \
         folder, which holds the write-ahead log"
    )]
    NotWritable(PathBuf),
    /// The file system is mounted for reading only.
    #[error("{0} is on a read-only file system, where stores can only be read")]
    ReadOnlyFileSystem(PathBuf),
    /// The user of this process may not read the file.
    #[error("{0} is not readable by this process's user; run as the file's owner, or change its permissions")]
    NotReadable(PathBuf),
    /// The file has a write-ahead log, and its index cannot be created here.
    #[error(
        "reading {0} requires the file {0}-shm, which cannot be created here: copy {0} and {0}-wal to a \
         writable folder"
    )]
    NoIndex(PathBuf),
    /// SQLite cannot create or open the file, and the system gives no reason.
    #[error("{path} cannot be created or opened; choose a file in a writable folder (SQLite reports {code})")]
    CannotOpen {
        /// The file.
        path: PathBuf,
        /// SQLite's extended code.
        code: i32,
    },
    /// The path names no file. In-memory databases, temporary databases and `file:` URIs are not supported.
    #[error("{0:?} is not the path of a database file; in-memory databases and URIs are not supported")]
    NotAPath(PathBuf),
    /// A file operation failed, or a thread could not be started.
    #[error("{path}: {cause}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The system's reason.
        cause: Arc<io::Error>,
    },
    /// The SQLite library is older than 3.51.3. Such a version can corrupt the write-ahead log (CX-09).
    #[error("SQLite {found} can corrupt the write-ahead log; {needed} or newer is required")]
    Library {
        /// The version of the library.
        found: String,
        /// The oldest accepted version.
        needed: String,
    },
    /// The file is on a network file system, where a write-ahead log is unsafe (CX-09).
    #[error("{path} is on a network file system ({kind}), where SQLite's write-ahead log is not safe")]
    NetworkFileSystem {
        /// The file or its folder.
        path: PathBuf,
        /// The file system's name.
        kind: &'static str,
    },
    /// The file exists and is not a SQLite database.
    #[error("{0} is not a SQLite database and was not changed; choose another file, or restore a backup")]
    NotADatabase(PathBuf),
    /// The file is another program's SQLite database.
    #[error(
        "{path} is another program's database (application id {application_id:#010x}) and was not changed. \
         To add Esker's tables to it, open it once with `adopt`, for example as `sqlite:PATH?adopt=true`"
    )]
    ForeignFile {
        /// The file.
        path: PathBuf,
        /// Its `application_id`.
        application_id: i32,
    },
    /// The file system cannot hold a write-ahead log.
    #[error("{path} cannot use a write-ahead log (its journal mode stays {mode})")]
    NoWal {
        /// The file.
        path: PathBuf,
        /// The journal mode that remains.
        mode: String,
    },
    /// The tables are missing or old, and the URL forbids migrating them (DB-29).
    #[error(
        "the store or its tables are missing or out of date, and its URL has `migrate=false`; run `esker migrate` first"
    )]
    NotMigrated,
    /// A newer version of Esker has written the file (CX-09).
    #[error(
        "the file's {component} tables are at version {found}, but this build supports only up to {known}; \
         use a newer build"
    )]
    NewerSchema {
        /// The component, see [`Schema`](crate::Schema).
        component: String,
        /// The version in the file.
        found: i64,
        /// The newest version that this build knows.
        known: i64,
    },
    /// An upgrade of the tables failed. The file was not changed.
    #[error(
        "the {component} tables could not be upgraded from version {version}: {cause}. The file was not changed; if \
         a view or trigger of your own uses these tables, drop it and open the store again"
    )]
    Migration {
        /// The component, see [`Schema`](crate::Schema).
        component: &'static str,
        /// The version before the upgrade, 0 if there were no tables.
        version: i64,
        /// SQLite's reason.
        cause: Arc<rusqlite::Error>,
    },
}

impl Error {
    /// The outcome of the failed work: certainly undone, or possibly done.
    pub fn outcome(&self) -> Outcome {
        match self {
            // The log may hold the whole commit although the flush failed. SQLite would find it there after a crash.
            Self::Commit(cause) => match cause.sqlite_error_code() {
                Some(ErrorCode::SystemIoFailure | ErrorCode::DatabaseCorrupt | ErrorCode::OutOfMemory) => {
                    Outcome::Unknown
                }
                _ => Outcome::Aborted,
            },
            Self::Lost | Self::Flush { .. } => Outcome::Unknown,
            _ => Outcome::Aborted,
        }
    }

    /// The error of a failed COMMIT.
    pub(crate) fn of_commit(cause: rusqlite::Error) -> Self {
        match cause.sqlite_error_code() {
            Some(ErrorCode::DiskFull) => Self::DiskFull,
            Some(ErrorCode::DatabaseBusy) => Self::Busy,
            // This includes a lack of space for the log's index. The log may hold the commit by then, so that is not
            // `DiskFull`, which promises that nothing was written.
            _ => Self::Commit(Arc::new(cause)),
        }
    }

    /// Returns `true` if the disk or the file was full, in a statement or in the commit.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            Self::DiskFull => true,
            Self::Commit(cause) => is_no_space(cause),
            _ => false,
        }
    }

    /// Returns `true` if SQLite found the file damaged.
    pub fn is_damage(&self) -> bool {
        let (Self::Sqlite(cause) | Self::Commit(cause)) = self else {
            return false;
        };
        matches!(
            cause.sqlite_error_code(),
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
        )
    }

    pub(crate) fn io(path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::Io {
            path: path.into(),
            cause: Arc::new(source),
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(cause: rusqlite::Error) -> Self {
        match cause.sqlite_error_code() {
            _ if is_no_space(&cause) => Self::DiskFull,
            Some(ErrorCode::DatabaseBusy) => Self::Busy,
            _ => Self::Sqlite(Arc::new(cause)),
        }
    }
}

/// SQLite's extended result code. The field's type differs between the releases of rusqlite, and the generic inner
/// function accepts each of them.
pub(crate) fn extended_code(error: ffi::Error) -> i32 {
    fn number(code: impl Into<i32>) -> i32 {
        code.into()
    }
    number(error.extended_code)
}

/// Returns `true` if SQLite found no space, for pages or for the index of the write-ahead log. The index has error codes
/// of its own.
fn is_no_space(cause: &rusqlite::Error) -> bool {
    cause.sqlite_error().is_some_and(|error| {
        error.code == ErrorCode::DiskFull
            || matches!(
                extended_code(*error),
                ffi::SQLITE_IOERR_SHMSIZE | ffi::SQLITE_IOERR_SHMOPEN
            )
    })
}

#[cfg(test)]
mod tests {
    use std::error;

    use super::*;

    fn sqlite(code: i32) -> rusqlite::Error {
        rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)
    }

    #[test]
    fn cx_07_a_failed_commit_is_unknown_only_if_the_log_may_hold_it() {
        assert_eq!(
            Error::of_commit(sqlite(ffi::SQLITE_IOERR_FSYNC)).outcome(),
            Outcome::Unknown
        );
        assert_eq!(
            Error::of_commit(sqlite(ffi::SQLITE_CONSTRAINT)).outcome(),
            Outcome::Aborted
        );
        assert_eq!(
            Error::of_commit(sqlite(ffi::SQLITE_FULL)).outcome(),
            Outcome::Aborted
        );
        assert_eq!(
            Error::from(sqlite(ffi::SQLITE_IOERR_READ)).outcome(),
            Outcome::Aborted
        );
        assert_eq!(Error::Lost.outcome(), Outcome::Unknown);
        assert_eq!(Error::Closed.outcome(), Outcome::Aborted);
    }

    #[test]
    fn cx_07_no_error_repeats_its_source() {
        let cause = || Arc::new(sqlite(ffi::SQLITE_CORRUPT));
        let lost = || Arc::new(io::Error::other("no such disk"));
        let errors = [
            Error::Sqlite(cause()),
            Error::Commit(cause()),
            Error::Migration {
                component: "coord",
                version: 1,
                cause: cause(),
            },
            Error::Flush {
                path: "a.db-wal".into(),
                cause: lost(),
            },
            Error::Io {
                path: "a.db".into(),
                cause: lost(),
            },
        ];
        for error in errors {
            let text = error.to_string();
            assert!(
                text.contains("malformed") || text.contains("no such disk"),
                "{text}"
            );
            let mut source = error::Error::source(&error);
            while let Some(cause) = source {
                assert!(!text.contains(&cause.to_string()), "{text}: {cause}");
                source = cause.source();
            }
        }
    }

    #[test]
    fn cx_07_a_full_disk_and_a_lock_have_their_own_variants() {
        assert!(matches!(Error::from(sqlite(ffi::SQLITE_FULL)), Error::DiskFull));
        assert!(matches!(
            Error::of_commit(sqlite(ffi::SQLITE_FULL)),
            Error::DiskFull
        ));
        for code in [ffi::SQLITE_IOERR_SHMSIZE, ffi::SQLITE_IOERR_SHMOPEN] {
            assert!(matches!(Error::from(sqlite(code)), Error::DiskFull), "{code}");
            // The log may hold the commit whose index found no space.
            let commit = Error::of_commit(sqlite(code));
            assert!(commit.is_full() && commit.outcome() == Outcome::Unknown, "{code}");
        }
        assert!(matches!(
            Error::from(sqlite(ffi::SQLITE_BUSY_SNAPSHOT)),
            Error::Busy
        ));
    }
}
