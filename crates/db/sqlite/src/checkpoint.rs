//! Runs one checkpoint, and handles a failure of its flush (DB-21).
//!
//! Linux reports a failed flush once, and then treats the unwritten pages as written. A second flush would succeed
//! without them, and SQLite would reuse the log that has their only copy. So a failed flush is never repeated.

use std::{
    fs::OpenOptions,
    io::{self, Seek as _, SeekFrom, Write as _},
    path::Path,
    sync::Arc,
};

use rusqlite::{Connection, MAIN_DB, config::DbConfig, ffi, wal::CheckpointMode};

use crate::{Error, error::extended_code, files::index_path, system};

/// The offset of `nBackfill` in the log's index (`-shm`). That field counts the frames that checkpoints have copied.
const BACKFILL_OFFSET: u64 = 96;

/// How far checkpoints have copied the log to the database file, in frames.
#[derive(Clone, Copy)]
pub(crate) struct LogProgress<N> {
    /// The length of the log.
    pub(crate) frames: N,
    pub(crate) copied: N,
}

impl<N: PartialEq> LogProgress<N> {
    pub(crate) fn has_copied_all(self) -> bool {
        self.frames == self.copied
    }
}

/// Runs a checkpoint. After a failed flush, it keeps the log and makes the next checkpoint copy all frames again.
pub(crate) fn run(
    conn: &Connection,
    database: &Path,
    mode: CheckpointMode,
) -> Result<LogProgress<i32>, Error> {
    let (frames, copied) = conn.wal_checkpoint_v2(Some(MAIN_DB), mode).map_err(|cause| {
        let Some(error) = failed_flush(&cause, database) else {
            return cause.into();
        };

        keep_log(conn);
        if let Err(error) = forget_copied_frames(database) {
            tracing::error!(%error, "stop every process that has the store open, or it may lose commits");
        }
        error
    })?;
    Ok(LogProgress { frames, copied })
}

/// Runs a checkpoint that the writer can make up for later. Only a failed flush is an error.
pub(crate) fn try_copy(conn: &Connection, database: &Path) -> Result<(), Error> {
    match run(conn, database, CheckpointMode::PASSIVE) {
        Err(error @ Error::Flush { .. }) => Err(error),
        _ => Ok(()),
    }
}

/// Like [`run`], but copies nothing. Fails if the connection has no log.
pub(crate) fn progress(conn: &Connection) -> rusqlite::Result<LogProgress<u32>> {
    conn.prepare_cached("PRAGMA wal_checkpoint(NOOP)")?
        // The first column says whether the checkpoint was blocked.
        .query_one([], |row| {
            Ok(LogProgress {
                frames: row.get(1)?,
                copied: row.get(2)?,
            })
        })
}

/// Returns `true` if the database file has every commit of the log.
pub(crate) fn is_complete(conn: &Connection) -> bool {
    progress(conn).is_ok_and(LogProgress::has_copied_all)
}

/// Returns `Error::Flush` if `cause` says that SQLite could not flush a file, and `None` for any other error.
pub(crate) fn failed_flush(cause: &rusqlite::Error, file: &Path) -> Option<Error> {
    let code = extended_code(*cause.sqlite_error()?);
    (code == ffi::SQLITE_IOERR_FSYNC).then(|| Error::Flush {
        path: file.to_owned(),
        cause: Arc::new(io::Error::other(cause.to_string())),
    })
}

/// Keeps SQLite from checkpointing and removing the log when this connection closes.
pub(crate) fn keep_log(conn: &Connection) {
    drop(conn.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true));
}

/// Makes the next checkpoint of any process copy the whole log. A checkpoint that a reader has cut short does not
/// flush, so the pages that it copied may be among the lost ones.
fn forget_copied_frames(database: &Path) -> io::Result<()> {
    // The descriptor is never closed, because that would drop SQLite's locks on the index.
    let mut index = system::keep_open(OpenOptions::new().write(true).open(index_path(database))?);
    index.seek(SeekFrom::Start(BACKFILL_OFFSET))?;
    // `nBackfill` has 32 bits, and 0 means that no frame has been copied.
    index.write_all(&[0; 4])
}
