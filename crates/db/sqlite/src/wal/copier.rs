//! Copies a long log to the database file while the writer goes on. The writer's own checkpoint then has only the rest to copy.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
};

use rusqlite::OpenFlags;

use crate::{Error, checkpoint, open::connect, savepoint::data_version, shared::Shared};

/// The thread of one passive checkpoint. Dropping it waits for the thread's end.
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

fn spawn(shared: &Arc<Shared>) -> Result<JoinHandle<bool>, Error> {
    let conn = connect(
        &shared.location,
        OpenFlags::SQLITE_OPEN_READ_WRITE,
        &shared.options,
    )?;
    checkpoint::keep_log(&conn);

    // The first read opens the log, which must still be the writer's (DB-01).
    data_version(&conn)?;
    shared.check_files()?;

    let of_copier = Arc::clone(shared);
    thread::Builder::new()
        .name("esker-copier".to_owned())
        .spawn(move || of_copier.copy_log(&conn))
        .map_err(|error| Error::io(&shared.location.path, error))
}
