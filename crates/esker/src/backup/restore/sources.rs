//! Opens the stores that a restore or a merge reads from. One that would have to be written is copied first.

use std::{path::Path, sync::Arc};

use esker_coord::sqlite::SCHEMA as COORDINATION;
use esker_db_sqlite::{Database, Error, Options};
use esker_events_sqlite::SCHEMA as EVENTS;
use esker_relay::internal::{CopySource, Relay, copy_store};

use super::{Restorer, open_read_only};
use crate::backup::{BackupError, Result, staging::StagedCopy};

/// An open store that a restore or a merge reads from, such as a backup or the previous store. A dry run also writes
/// to one, which is then a temporary copy.
pub(crate) struct SourceStore {
    pub(crate) relay: Relay,
    /// Keeps the temporary copy, if the store is one. A file of an older version is upgraded in such a copy.
    _copy: Option<StagedCopy>,
}

impl From<Relay> for SourceStore {
    fn from(relay: Relay) -> Self {
        Self { relay, _copy: None }
    }
}

impl Restorer {
    /// Opens a backup of any version, and never changes it.
    pub(crate) async fn open_source(&self, path: &Path, backup_options: &Options) -> Result<SourceStore> {
        let error = match open_read_only(path, backup_options, &[COORDINATION, EVENTS]) {
            Ok(database) => return Ok(self.relay_in(database)?.into()),
            Err(error) => error,
        };

        // A store with only events gets empty coordination in memory. Other missing or old tables need a copy to migrate.
        match (error, open_read_only(path, backup_options, &[EVENTS])) {
            (Error::NoTables(_), Ok(database)) => Ok(self
                .relay_of(esker_coord::open("memory:").await?, database)?
                .into()),
            (Error::NoTables(_) | Error::OldTables { .. }, _) => {
                self.copy_of_file(path, backup_options).await
            }
            (error, _) => Err(BackupError::Open(path.to_owned(), error)),
        }
    }

    /// Opens a temporary copy of a SQLite store.
    pub(crate) async fn copy_of_file(&self, path: &Path, backup_options: &Options) -> Result<SourceStore> {
        self.open_copy(self.stage(path, backup_options).await?)
    }

    /// Opens a temporary copy of a store on another engine, which is only read.
    pub(crate) async fn copy_of_relay(&self, relay: &Relay) -> Result<SourceStore> {
        let target = self.open_copy(StagedCopy::empty(&self.file)?)?;

        let Relay(events, coordination, _) = &target.relay;
        let stores = (Arc::clone(events), coordination.clone());
        let unused_hash = 0;
        let with_apps = false;
        // The source is treated as a backup, so the target records the copy's position and the
        // source is not written.
        let mut copy = copy_store(relay.clone(), stores, CopySource::Backup(unused_hash), with_apps).await?;
        while !copy.copy_events().await? {}
        copy.copy_state().await?;
        Ok(target)
    }

    /// Opens a temporary copy for writing, which creates or upgrades its tables.
    fn open_copy(&self, copy: StagedCopy) -> Result<SourceStore> {
        let database = Database::open(&copy.file, self.database_options.clone(), &[COORDINATION, EVENTS])?;
        Ok(SourceStore {
            relay: self.relay_in(database)?,
            _copy: Some(copy),
        })
    }
}
