//! Opens the file: the checks before it, its settings and its migration.
//!
//! SQLite notices neither a missing log nor a log from another moment, so an open checks for both (`pairing.rs`):
//!
//! - A file with the mark has lost commits if its log is missing. SQLite removes the mark in a complete checkpoint, which
//!   takes a new commit if the file has all earlier ones. A backup has a mark of another length, which needs no log.
//! - A log whose stamps do not continue the file's stamp is refused. For that test to work, a log must end with a stamp
//!   before it is checkpointed and removed. After a crash it may not, so an open adds the stamp, or else keeps the log.
//!
//! An open also looks for [`RestoreEvidence`]: a sign that the file has lost commits. The store's counters then jump
//! (`history.rs`). The *note* is a small file beside the store, which records how far they have come.
//!
//! [`open`] first checks what it can without a connection. For a writable handle, [`Opener::try_prepare`] has the further
//! steps. A read-only handle only warns of lost commits, and leaves the evidence for the next writer.

mod file_name;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread::sleep,
    time::Instant,
};

use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags};

pub(crate) use self::file_name::file_path;
use self::file_name::refuse_other_name;
use crate::{
    Error, Options, Schema, Synchronous,
    busy_timeout::{BusyTimeout, LOCK_POLL},
    checkpoint,
    connection::{FileLocation, WriterConnection, connect, set_cache},
    damaged_log, epoch,
    files::{Files, log_path, size},
    filesystem,
    history::{self, RestoreEvidence},
    library,
    options::PAGE_SIZE,
    pairing::{self, LogState, mark, stamp},
    path_check, schema,
    stats::Counters,
    system::{self, lock_holders},
    wakes,
};

/// An open file: the writer's connection, and the location that readers connect to.
pub(crate) struct OpenedFile {
    pub(crate) writer: WriterConnection,
    pub(crate) location: FileLocation,
    /// The identities of the database file, its log and its index, to detect later that one was replaced or removed.
    pub(crate) files: Files,
}

/// Opens the file at this absolute path. Unless the options say `read_only`, it creates a missing file and
/// brings its tables up to date.
pub(crate) fn open(
    path: PathBuf,
    options: &Options,
    schemas: &[Schema],
    counters: &Arc<Counters>,
) -> Result<OpenedFile, Error> {
    library::check(rusqlite::version_number())?;
    path_check::check(&path)?;
    filesystem::check(&path)?;
    refuse_other_name(&path, options)?;
    let initial_log = LogState::of(&path);
    pairing::check_log(&path, initial_log)?;

    let mut opener = Opener {
        location: FileLocation {
            path,
            immutable: false,
            lacks_log: false,
        },
        options,
        schemas,
        counters,
        initial_log,
        restore_evidence: None,
    };
    let writer = if options.read_only {
        opener.open_read_only()
    } else {
        opener.create_or_open()
    };
    let location = opener.location;
    let writer = writer.map_err(|error| path_check::explain(&location.path, options.read_only, error))?;

    let files = if location.immutable {
        Files::default()
    } else {
        Files::of(&location.path)
    };
    Ok(OpenedFile {
        writer,
        location,
        files,
    })
}

/// One open of a file.
struct Opener<'o> {
    location: FileLocation,
    options: &'o Options,
    schemas: &'o [Schema],
    counters: &'o Arc<Counters>,
    /// The state before the first connection, which changes it. A log is *abandoned* if no process has the store open,
    /// as after a crash or in a copy.
    initial_log: LogState,
    /// It outlives a retry, because a failed attempt may already have removed its traces from the file.
    restore_evidence: Option<RestoreEvidence>,
}

impl Opener<'_> {
    /// Creates the file if it is missing, and opens it for writing. A failure leaves no empty store behind.
    fn create_or_open(&mut self) -> Result<WriterConnection, Error> {
        let path = &self.location.path;
        // The new file gets private permissions, which SQLite also gives to the log. If it cannot be created, SQLite
        // fails too, and `path_check::explain` finds the reason.
        let is_new = system::create_private(path).is_ok();
        if is_new && history::note_path(path).exists() {
            tracing::warn!(path = %path.display(), "there was a store here before; if it is lost, restore a backup");
        }

        let opened = self.open_writable();
        let path = &self.location.path;
        if opened.is_err() && is_new && fs::metadata(path).is_ok_and(|file| file.len() == 0) {
            let _ = fs::remove_file(path);
        }
        opened
    }

    /// Opens the writer's connection, and checks and migrates the file.
    fn open_writable(&mut self) -> Result<WriterConnection, Error> {
        let options = self.options;
        // Every store also has the tables for wakes between processes and for the detection of restores.
        let all_schemas = [&[wakes::SCHEMA, history::SCHEMA], self.schemas].concat();
        let create = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
        let mut conn = connect(&self.location, create, options)?;
        let busy_timeout = BusyTimeout::new(options.busy_timeout);
        conn.busy_handler(Some(busy_timeout.handler()))?;

        let began = Instant::now();
        loop {
            match self.try_prepare(&mut conn, &all_schemas) {
                // SQLite does not wait where that could cause a deadlock, for example when two processes change the
                // journal mode.
                Err(Error::Busy) if began.elapsed() < options.busy_timeout => sleep(LOCK_POLL),
                Err(error) => {
                    self.keep_log_after_failure(&conn);
                    return Err(error);
                }
                Ok(()) => break,
            }
        }

        // The migration ran with the options' `synchronous` level. From here on, the flusher makes commits durable.
        conn.pragma_update(None, "synchronous", "normal")?;
        WriterConnection::new(conn, busy_timeout, self.counters)
    }

    /// One attempt to make the file ready for the writer (DB-23).
    fn try_prepare(&mut self, conn: &mut Connection, all_schemas: &[Schema]) -> Result<(), Error> {
        let path = &self.location.path;
        // This comes first: a foreign file must not be changed.
        refuse_foreign_file(conn, path, self.options)?;
        if conn.is_readonly(MAIN_DB)? {
            return Err(Error::NotWritable(path.clone()));
        }

        // The later steps remove the evidence from the file.
        self.restore_evidence = self.find_restore_evidence(conn)?.or(self.restore_evidence);

        // If the process that abandoned the log failed to flush it, the system's cache has frames that the disk lacks.
        // No commit may follow those frames, so a checkpoint copies them first.
        if self.log_may_be_abandoned() {
            checkpoint::try_copy(conn, path)?;
        }

        configure(conn, path, self.options)?;
        schema::migrate(conn, path, self.options.adopt, all_schemas)?;
        history::jump_if_restored(conn, path, self.restore_evidence)?;
        if self.needs_new_stamp(conn) {
            stamp_and_checkpoint(conn, path)?;
        }
        Ok(())
    }

    /// On a system that does not list file locks, a log that seems in use may be abandoned too.
    fn log_may_be_abandoned(&self) -> bool {
        self.initial_log == LogState::Abandoned
            || self.initial_log == LogState::InUse && !lock_holders::ARE_KNOWN
    }

    /// A missing log is an error, unless the options accept it.
    fn find_restore_evidence(&self, conn: &Connection) -> Result<Option<RestoreEvidence>, Error> {
        let path = &self.location.path;
        Ok(if pairing::lacks_log(conn, path, self.initial_log)? {
            if !self.options.accept_missing_log {
                return Err(Error::MissingLog(path.clone()));
            }
            warn_of_missing_log(path);
            Some(RestoreEvidence::MissingLog)
        } else if self.has_damaged_log(conn) {
            Some(RestoreEvidence::DamagedLog)
        } else if is_store_without_wal_mode(conn)? {
            Some(RestoreEvidence::Copy)
        } else if is_unwritten_backup(conn, path) {
            Some(RestoreEvidence::Backup)
        } else {
            None
        })
    }

    fn has_damaged_log(&self, conn: &Connection) -> bool {
        self.initial_log == LogState::Abandoned && damaged_log::has_lost_commits(conn, &self.location.path)
    }

    /// Returns `true` if an abandoned log does not end with a stamp, or if the file was restored. A backup's mark counts
    /// even without other evidence, because it stays until a checkpoint completes.
    fn needs_new_stamp(&self, conn: &Connection) -> bool {
        let path = &self.location.path;
        let lacks_final_stamp = self.initial_log == LogState::Abandoned && pairing::is_stamp_due(conn, path);
        lacks_final_stamp || self.restore_evidence.is_some() || has_backup_mark(path)
    }

    /// Keeps the log for the next writer after a failed open. When the last connection closes, SQLite would checkpoint
    /// and remove the log, even if it does not end with a stamp.
    ///
    /// If the file's real log is missing, the present one is only the empty log that this open has created, and is not
    /// kept.
    fn keep_log_after_failure(&self, conn: &Connection) {
        let path = &self.location.path;
        let has_real_log = matches!(pairing::lacks_log(conn, path, self.initial_log), Ok(false));
        if has_real_log {
            pairing::spare_unstamped_log(conn, path);
        }
    }

    /// Opens a file for reading only (DB-07).
    fn open_read_only(&mut self) -> Result<WriterConnection, Error> {
        let log_bytes = size(&log_path(&self.location.path));

        let conn = match self.connect_read_only() {
            // SQLite cannot create the log or its index here. Without a log, it needs neither for an immutable file.
            Err(Error::Sqlite(cause)) if path_check::is_refusal(&cause) && log_bytes == 0 => {
                self.location.immutable = true;
                self.connect_read_only()?
            }
            opened => opened?,
        };
        WriterConnection::new(conn, BusyTimeout::new(self.options.busy_timeout), self.counters)
    }

    /// Connects, and sets `location.lacks_log`. Warns if the file has lost commits, and fails if its tables are out of
    /// date.
    fn connect_read_only(&mut self) -> Result<Connection, Error> {
        // The connection is opened for writing, because only such a connection removes the log and its index when it is
        // the last one to close.
        let conn = connect(&self.location, OpenFlags::SQLITE_OPEN_READ_WRITE, self.options)?;
        conn.busy_timeout(self.options.busy_timeout)?;
        let path = &self.location.path;
        refuse_foreign_file(&conn, path, self.options)?;

        self.location.lacks_log = pairing::lacks_log(&conn, path, self.initial_log)?;
        if self.location.lacks_log {
            warn_of_missing_log(path);
        } else if self.has_damaged_log(&conn) {
            // The log must stay, so that the next writer detects the damage too.
            checkpoint::keep_log(&conn);
            RestoreEvidence::DamagedLog.warn(path);
        } else if history::is_behind_note(&conn, path) {
            RestoreEvidence::BehindNote.warn(path);
        }

        schema::check(&conn, self.schemas).inspect_err(|_| self.keep_log_after_failure(&conn))?;
        Ok(conn)
    }
}

/// Refuses a file that is not a database, and another program's file unless the options adopt it.
fn refuse_foreign_file(conn: &Connection, path: &Path, options: &Options) -> Result<(), Error> {
    schema::identify(conn, path, options.adopt)
        .map(drop)
        .map_err(|error| match &error {
            Error::Sqlite(cause) if cause.sqlite_error_code() == Some(ErrorCode::NotADatabase) => {
                Error::NotADatabase(path.to_owned())
            }
            _ => error,
        })
}

/// Returns `true` for a file that has Esker's tables but is not in WAL mode, like a copy from `VACUUM INTO` or `.dump`.
fn is_store_without_wal_mode(conn: &Connection) -> Result<bool, Error> {
    Ok(history::has_table(conn)? && !has_wal_mode(conn)?)
}

/// A backup chooses its epoch at its first write, so one without an epoch has had none.
fn is_unwritten_backup(conn: &Connection, path: &Path) -> bool {
    has_backup_mark(path) && matches!(epoch::read(conn), Ok(None))
}

fn has_backup_mark(path: &Path) -> bool {
    mark::is_of_backup(size(path))
}

/// Commits a new stamp. The checkpoint after it also removes any mark, unless a reader keeps it from completing.
fn stamp_and_checkpoint(conn: &Connection, path: &Path) -> Result<(), Error> {
    // Errors other than a failed flush are ignored, because the store must also open on a full disk.
    if let Err(error @ Error::Flush { .. }) = stamp::commit(conn, path) {
        return Err(error);
    }
    checkpoint::try_copy(conn, path)
}

fn warn_of_missing_log(path: &Path) {
    tracing::warn!(
        path = %path.display(),
        "the newest writes are missing: the store was copied without its write-ahead log, or the log was removed"
    );
}

fn has_wal_mode(conn: &Connection) -> rusqlite::Result<bool> {
    conn.query_row("PRAGMA journal_mode", [], |row| {
        Ok(row.get_ref(0)?.as_str()? == "wal")
    })
}

/// Switches the file to WAL mode, and applies the options to the connection.
fn configure(conn: &Connection, path: &Path, options: &Options) -> Result<(), Error> {
    if !has_wal_mode(conn)? {
        conn.pragma_update(None, "page_size", PAGE_SIZE)?;
        // Free pages can be given back in slices (see `compact.rs`).
        conn.pragma_update(None, "auto_vacuum", "incremental")?;
        let mode: String = conn.query_row("PRAGMA journal_mode = wal", [], |row| row.get(0))?;
        if mode != "wal" {
            return Err(Error::NoWal {
                path: path.to_owned(),
                mode,
            });
        }
    }

    set_cache(conn, options.writer_cache)?;
    let synchronous = match options.synchronous {
        Synchronous::Full => "full",
        Synchronous::Normal => "normal",
    };
    conn.pragma_update(None, "synchronous", synchronous)?;
    conn.pragma_update(None, "foreign_keys", true)?;
    // The writer decides when to checkpoint, see wal.rs.
    conn.query_row("PRAGMA wal_autocheckpoint = 0", [], |_| Ok(()))?;
    let limit = i64::try_from(options.wal_limit).unwrap_or(i64::MAX);
    conn.query_row(&format!("PRAGMA journal_size_limit = {limit}"), [], |_| Ok(()))?;
    if let Some(pages) = options.max_pages {
        conn.query_row(&format!("PRAGMA max_page_count = {pages}"), [], |_| Ok(()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_08_every_connection_asks_macos_to_flush_the_drive() {
        let folder = tempfile::tempdir().unwrap();
        let location = FileLocation {
            path: folder.path().join("a.db"),
            immutable: false,
            lacks_log: false,
        };
        let conn = connect(&location, OpenFlags::default(), &Options::default()).unwrap();
        assert_eq!(conn.query_row("PRAGMA fullfsync", [], |row| row.get(0)), Ok(true));
    }
}
