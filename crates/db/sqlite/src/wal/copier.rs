//! Copies a long log to the database file while the writer goes on. The writer's own checkpoint then has only the rest to copy.
//!
//! The writer thread starts a copier during a bulk load, shortly before the log reaches its limit (`wal.rs`).

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
};

use rusqlite::OpenFlags;

use crate::{Error, checkpoint, connection::connect, savepoint::data_version, shared::Shared};

/// The thread of one passive checkpoint, or `None` if it could not start. Dropping the copier waits for the thread. The
/// thread's result is ignored, because the writer checkpoints afterwards in any case.
pub(super) struct Copier(Option<JoinHandle<bool>>);

impl Copier {
    /// If the copy cannot start, it counts as finished, and the writer copies everything.
    pub(super) fn start(shared: &Arc<Shared>) -> Self {
        let started = spawn(shared).inspect_err(
            |error| tracing::debug!(%error, "cannot copy the write-ahead log in the background"),
        );
        Self(started.ok())
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Copier {
    fn drop(&mut self) {
        drop(self.0.take().map(JoinHandle::join));
    }
}

/// Opens a separate connection, and starts the thread that checkpoints with it. The thread returns `true` if the
/// database file then has every commit.
fn spawn(shared: &Arc<Shared>) -> Result<JoinHandle<bool>, Error> {
    let conn = connect(
        &shared.location,
        OpenFlags::SQLITE_OPEN_READ_WRITE,
        &shared.options,
    )?;
    // Closing this connection must not checkpoint or remove the log.
    checkpoint::keep_log(&conn);

    // Any first query makes SQLite open the log. The check then confirms that it is still the writer's file (DB-01).
    data_version(&conn)?;
    shared.check_files()?;

    let of_copier = Arc::clone(shared);
    thread::Builder::new()
        .name("esker-copier".to_owned())
        .spawn(move || of_copier.copy_log(&conn))
        .map_err(|error| Error::io(&shared.location.path, error))
}
