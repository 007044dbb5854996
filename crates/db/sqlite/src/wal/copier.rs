//! Copies a long log to the database file while the writer goes on. The writer's own checkpoint then has only the rest to copy.

use std::thread::{self, JoinHandle};

use rusqlite::{OpenFlags, config::DbConfig};

use crate::{Error, log_mark, open::connect, savepoint::data_version, shared::Shared};

/// One copy, which waits for nobody. Its drop waits for its end.
pub(super) struct Copier(Option<JoinHandle<bool>>);

impl Copier {
    /// If the copy cannot start, it counts as finished, and the writer copies everything.
    pub(super) fn start(shared: &Shared) -> Self {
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

fn spawn(shared: &Shared) -> Result<JoinHandle<bool>, Error> {
    let conn = connect(
        &shared.location,
        OpenFlags::SQLITE_OPEN_READ_WRITE,
        &shared.options,
    )?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // The first read opens the log, which must still be the writer's (DB-01).
    data_version(&conn)?;
    shared.check_files()?;
    thread::Builder::new()
        .name("esker-copier".to_owned())
        .spawn(move || log_mark::copy_log(&conn))
        .map_err(|error| Error::io(&shared.location.path, error))
}
