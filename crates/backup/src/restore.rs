//! Brings back a backup, without undoing bans and deletions (RELAY-104, 105).

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use esker_coord::{
    Store,
    sqlite::{SCHEMA as COORDINATION, Settings, SqliteEngine},
};
use esker_db_sqlite::{Database, Error, Options, Schema, internal::other_processes};
use esker_events_api::{Check, CheckReport, EventStore, Part};
use esker_events_sqlite::{SCHEMA as EVENTS, SqliteStore};
use esker_relay::{
    Rules,
    internal::{Carried, Relay, carry_over, rotate_sessions},
};

use crate::{
    BackupError, Result,
    staging::StagedCopy,
    uploads::{Transfer, media_folder, mirror},
};

/// Restores a store, with the options that its relay has.
pub struct Restorer {
    /// The store's file. Temporary copies are made beside it.
    pub file: PathBuf,
    pub database: Options,
    pub events: esker_events_api::Options,
    pub rows: esker_events_sqlite::Settings,
    pub rules: Rules,
    /// The folder of the store's uploaded files, and the user to whom they must belong.
    pub media: Option<(PathBuf, Option<u32>)>,
}

/// Another state of the store, which a restore only reads.
pub struct SourceStore {
    pub relay: Relay,
    /// The file of an older version is upgraded in a copy.
    _copy: Option<StagedCopy>,
}

#[derive(Default)]
pub struct RestoreReport {
    /// The events of the restored store, if the restore has replaced one that has any.
    pub events: Option<u64>,
    /// The new name of the previous store.
    pub aside: Option<PathBuf>,
    pub carried: Option<Carried>,
    /// The reason why the previous store's decisions were not all carried over.
    pub unreadable: Option<BackupError>,
    /// The problems of the backup.
    pub problems: Vec<String>,
}

impl From<Relay> for SourceStore {
    fn from(relay: Relay) -> Self {
        Self { relay, _copy: None }
    }
}

impl RestoreReport {
    /// Repeats the decisions of the previous store in the restored one, and records the result.
    pub async fn carry_over(&mut self, previous: Result<SourceStore>, restored: &Relay) {
        let carrying = async {
            let previous = previous?;
            let carried = carry_over(&previous.relay, restored).await;
            previous.relay.close().await;
            Ok(carried?)
        };
        match carrying.await {
            Ok(carried) => self.carried = Some(carried),
            Err(error) => self.unreadable = Some(error),
        }
    }
}

impl Restorer {
    /// Replaces the store with a backup, and keeps the present store beside it.
    pub async fn replace(&self, backup: &Path) -> Result<RestoreReport> {
        self.ensure_unused()?;
        let unchanged = |error| BackupError::Unchanged(Box::new(error));
        let staged = self.stage(backup).await.map_err(unchanged)?;
        staged.follow(&self.file)?;
        let mut report = self.prepare(&staged.file, backup).await.map_err(unchanged)?;
        self.ensure_unused()?;
        report.aside = staged.swap(&self.file)?;
        Ok(report)
    }

    /// Opens a backup of any version, and never changes it.
    pub async fn open_source(&self, path: &Path) -> Result<SourceStore> {
        let error = match self.open(path, &[COORDINATION, EVENTS], true) {
            Ok(database) => return Ok(self.relay(coordination(&database), database)?.into()),
            Err(error) => error,
        };
        match (error, self.open(path, &[EVENTS], true)) {
            (Error::NoTables(_), Ok(database)) => {
                Ok(self.relay(esker_coord::open("memory:").await?, database)?.into())
            }
            (Error::NoTables(_) | Error::OldTables { .. }, _) => {
                let copy = self.stage(path).await?;
                let database = self.open(&copy.file, &[COORDINATION, EVENTS], false)?;
                Ok(SourceStore {
                    relay: self.relay(coordination(&database), database)?,
                    _copy: Some(copy),
                })
            }
            (error, _) => Err(BackupError::Open(path.to_owned(), error)),
        }
    }

    async fn stage(&self, backup: &Path) -> Result<StagedCopy> {
        let copy = StagedCopy::copy(backup, &self.file, self.database.clone()).await?;
        let is_store = self.has_tables(&copy.file, EVENTS) || self.has_tables(&copy.file, COORDINATION);
        is_store.then_some(copy).ok_or(BackupError::Empty)
    }

    /// Makes the copy of a backup ready to become the store.
    async fn prepare(&self, copy: &Path, backup: &Path) -> Result<RestoreReport> {
        if !self.has_tables(copy, EVENTS) {
            let store = coordination(&self.open(copy, &[COORDINATION], false)?);
            let rotated = rotate_sessions(&store).await;
            store.close().await;
            rotated?;
            let mut report = RestoreReport::default();
            if self.open(&self.file, &[EVENTS], true).is_ok() {
                report
                    .problems
                    .push("the backup is a job database, but the previous store was a relay's".into());
            }
            return Ok(report);
        }
        let database = self.open(copy, &[COORDINATION, EVENTS], false)?;
        let restored = self.relay(coordination(&database), database)?;
        let report = self.prepare_relay(&restored, backup).await;
        restored.close().await;
        report
    }

    async fn prepare_relay(&self, restored: &Relay, backup: &Path) -> Result<RestoreReport> {
        let Relay(events, coordination, _) = restored;
        let mut report = RestoreReport::default();
        report.problems.extend(verify(&**events).await?);
        if self.file.exists() {
            let previous = self.open_source(&self.file).await;
            report.carry_over(previous, restored).await;
        }
        if let Some((folder, user)) = &self.media {
            let sources = [media_folder(backup)];
            let files = mirror(&**events, &sources, folder, *user, Transfer::Restore).await?;
            report.problems.extend(files.problem());
        }
        events.check_writable().await?;
        report.events = Some(events.stats().await?.events);
        rotate_sessions(coordination).await?;
        Ok(report)
    }

    fn open(&self, path: &Path, schemas: &[Schema], read_only: bool) -> Result<Database, Error> {
        let mut options = self.database.clone();
        options.read_only = read_only;
        Database::open(path, options, schemas)
    }

    fn has_tables(&self, path: &Path, schema: Schema) -> bool {
        !matches!(self.open(path, &[schema], true), Err(Error::NoTables(_)))
    }

    fn relay(&self, coordination: Store, database: Database) -> Result<Relay> {
        let events = SqliteStore::on(database, self.events.clone(), &self.rows)?;
        Ok(Relay(Arc::new(events), coordination, self.rules.clone()))
    }

    fn ensure_unused(&self) -> Result<()> {
        other_processes(&self.file).map_or(Ok(()), |others| Err(BackupError::InUse(others)))
    }
}

fn coordination(database: &Database) -> Store {
    let usual = Settings::default();
    Store::new(SqliteEngine::on(database.clone(), usual.clock, usual.read_budget))
}

/// Repairs what follows from the events, and returns the other problems.
async fn verify(store: &dyn EventStore) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    let mut note = |report| match report {
        CheckReport::Found(finding) if !finding.is_mended => findings.push(finding),
        _ => {}
    };
    let check = Check {
        repair: true,
        signatures: false,
    };
    store.check(check, &mut note).await?;
    if let Some(finding) = findings.iter().find(|finding| finding.part == Part::File) {
        return Err(BackupError::Damaged(finding.text.clone()));
    }
    Ok(findings.into_iter().map(|finding| finding.text).collect())
}
