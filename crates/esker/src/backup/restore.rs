//! Restores a backup without undoing later bans and deletions (RELAY-104, 105).
//!
//! A restore *stages* the backup: it makes a temporary copy beside the store's file. It verifies that copy, and
//! *carries over* the *decisions*, such as bans and deletions, that were recorded since the backup: it repeats them in
//! the copy. Only then does the copy replace the store (`staging.rs`). The store that is replaced is called the
//! *previous* store, or the *present* store while it is still in place.
//!
//! A *store* has two parts: the Nostr events, and *coordination* (job queues, streams and the relay's settings). A *job
//! database* has only coordination. A `Relay` is a relay that is not running: a tuple of its event store, its
//! coordination store and its configuration. A *merge* (`esker restore --merge`) adds what is missing from a backup to
//! the present store, instead of replacing it. Merges are implemented elsewhere, and only open their sources through
//! this file.
//!
//! # Invariants
//!
//! - The backup itself is never changed, and the previous store is kept under another name.
//! - Nothing is replaced while another process has the store open, or in a dry run.
//! - A previous store that cannot be read does not prevent the restore. The report gives the reason.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use esker_coord::{
    Clock, Store,
    sqlite::{SCHEMA as COORDINATION, SqliteEngine},
};
use esker_db_sqlite::{Database, Error, Options, Schema, other_processes};
use esker_events_api::{Check, CheckReport, EventStore, Part};
use esker_events_sqlite::{SCHEMA as EVENTS, SqliteStore};
use esker_relay::internal::{
    AccessRule, Carried, CopySource, Relay, SETTINGS_STREAM, Setup, carry_over, copy_store, finish_restore,
    rotate_sessions,
};

use crate::backup::{
    BackupError, Result,
    staging::StagedCopy,
    uploads::{Transfer, media_folder, mirror},
};

/// Restores a store, with the options that its relay has.
pub(crate) struct Restorer {
    /// The store's file. Temporary copies are made beside it.
    pub(crate) file: PathBuf,
    /// The options with which the store's database is opened.
    pub(crate) database: Options,
    /// The options of the event store.
    pub(crate) events: esker_events_api::Options,
    /// The settings of the event store's SQLite engine.
    pub(crate) rows: esker_events_sqlite::Settings,
    /// The relay's configuration.
    pub(crate) setup: Setup,
    /// The folder of the store's uploaded files, and the id of the system user who must own them, if any.
    pub(crate) media: Option<(PathBuf, Option<u32>)>,
    pub(crate) mode: RestoreMode,
}

/// The operator's choices for a restore or a merge.
#[derive(Clone, Copy)]
pub(crate) struct RestoreMode {
    /// Also carries over the memberships and roles that were granted after the backup (RELAY-163).
    pub(crate) takes_grants: bool,
    /// Works on a temporary copy, and changes nothing (RELAY-167).
    pub(crate) is_dry_run: bool,
}

/// An open store that a restore or a merge reads from, such as a backup or the previous store. A dry run also writes
/// to one, which is then a temporary copy.
pub(crate) struct SourceStore {
    pub(crate) relay: Relay,
    /// Keeps the temporary copy, if the store is one. A file of an older version is upgraded in such a copy.
    _copy: Option<StagedCopy>,
}

/// The outcome of a restore, for the operator.
#[derive(Default)]
pub(crate) struct RestoreReport {
    /// The number of events in the restored store. `None` for a job database, which has no event tables.
    pub(crate) events: Option<u64>,
    /// The path to which the previous store was moved. `None` in a dry run, or if there was no previous store.
    pub(crate) aside: Option<PathBuf>,
    /// The previous store's decisions that were repeated in the restored one.
    pub(crate) carried: Option<Carried>,
    /// The reason why the previous store's decisions were not all carried over.
    pub(crate) unreadable: Option<BackupError>,
    /// True if the backup is a job database, and the previous store shows no sign of decisions that the restore could
    /// undo.
    pub(crate) has_only_jobs: bool,
    /// The problems of the backup.
    pub(crate) problems: Vec<String>,
    /// The limits on readers and writers that the backup records, and that the restored relay may lack (RELAY-164).
    pub(crate) missing_access: Vec<AccessRule>,
}

impl From<Relay> for SourceStore {
    fn from(relay: Relay) -> Self {
        Self { relay, _copy: None }
    }
}

impl RestoreReport {
    /// Repeats the decisions of the previous store in the restored one, and records the result.
    pub(crate) async fn carry_over(
        &mut self,
        previous: Result<SourceStore>,
        restored: &Relay,
        mode: RestoreMode,
    ) {
        let carrying = async {
            let previous = previous?;
            let carried = Box::pin(carry_over(&previous.relay, restored, mode.takes_grants)).await;
            previous.relay.close().await;
            Ok(carried?)
        };
        match carrying.await {
            Ok(carried) => self.carried = Some(carried),
            Err(error) => self.unreadable = Some(error),
        }
    }

    /// Makes the restored store ready for clients: it notes the access rules of the backup that the relay may lack, and
    /// publishes the lists of its rooms (NIP-29 groups) again. A failure is only reported, because the store is still
    /// worth having.
    pub(crate) async fn finish(&mut self, restored: &Relay) {
        match finish_restore(restored).await {
            Ok(missing) => self.missing_access = missing,
            Err(error) => self.problems.push(format!(
                "cannot check the access rules and the lists of rooms ({error}); run `esker check --repair`"
            )),
        }
    }
}

impl Restorer {
    /// Replaces the store with a backup, and keeps the present store beside it. `options` open the backup.
    pub(crate) async fn replace(&self, backup: &Path, options: &Options) -> Result<RestoreReport> {
        if !self.mode.is_dry_run {
            self.ensure_unused()?;
        }

        // This wrapper tells the operator that the failure has left the store unchanged.
        let unchanged = |error| BackupError::Unchanged(Box::new(error));
        let staged = self.stage(backup, options).await.map_err(unchanged)?;
        // The store's *note* is a file beside it that records the highest values of its counters, such as log offsets.
        // The copy inherits it, so that the restored store does not hand out the same values again.
        staged.inherit_note(&self.file)?;
        let mut report = self.prepare(&staged.file, backup).await.map_err(unchanged)?;

        // A process may have opened the store while the copy was prepared.
        if !self.mode.is_dry_run {
            self.ensure_unused()?;
            report.aside = staged.swap(&self.file)?;
        }
        Ok(report)
    }

    /// Opens a backup of any version, and never changes it.
    pub(crate) async fn open_source(&self, path: &Path, options: &Options) -> Result<SourceStore> {
        let error = match open_read_only(path, options, &[COORDINATION, EVENTS]) {
            Ok(database) => return Ok(self.relay(coordination(&database), database)?.into()),
            Err(error) => error,
        };

        // A store with only events gets empty coordination in memory. Other missing or old tables need a copy to migrate.
        match (error, open_read_only(path, options, &[EVENTS])) {
            (Error::NoTables(_), Ok(database)) => {
                Ok(self.relay(esker_coord::open("memory:").await?, database)?.into())
            }
            (Error::NoTables(_) | Error::OldTables { .. }, _) => self.copy_of_file(path, options).await,
            (error, _) => Err(BackupError::Open(path.to_owned(), error)),
        }
    }

    /// Opens a temporary copy of a SQLite store.
    pub(crate) async fn copy_of_file(&self, path: &Path, options: &Options) -> Result<SourceStore> {
        self.open_copy(self.stage(path, options).await?)
    }

    /// Opens a temporary copy of a store on another engine, which is only read.
    pub(crate) async fn copy_of_relay(&self, relay: &Relay) -> Result<SourceStore> {
        let target = self.open_copy(StagedCopy::empty(&self.file)?)?;

        let stores = (Arc::clone(&target.relay.0), target.relay.1.clone());
        // The source is treated as a backup, so the target records the copy's position and the source is not written. 0
        // stands in for the backup's hash, and `false` leaves out the queues, streams and schedules of apps.
        let mut copy = copy_store(relay.clone(), stores, CopySource::Backup(0), false).await?;
        // Each call copies one page, and returns `true` after the last.
        while !copy.copy_events().await? {}
        copy.copy_state().await?;
        Ok(target)
    }

    /// Opens a temporary copy for writing, which creates or upgrades its tables.
    fn open_copy(&self, copy: StagedCopy) -> Result<SourceStore> {
        let database = Database::open(&copy.file, self.database.clone(), &[COORDINATION, EVENTS])?;
        Ok(SourceStore {
            relay: self.relay(coordination(&database), database)?,
            _copy: Some(copy),
        })
    }

    /// Copies a backup to the store's disk. Fails if the backup has no tables of a store.
    async fn stage(&self, backup: &Path, options: &Options) -> Result<StagedCopy> {
        let copy = StagedCopy::copy(backup, &self.file, options.clone()).await?;
        let is_store = self.has_tables(&copy.file, EVENTS) || self.has_tables(&copy.file, COORDINATION);
        is_store.then_some(copy).ok_or(BackupError::Empty)
    }

    /// Makes the copy of a backup ready to become the store.
    async fn prepare(&self, copy: &Path, backup: &Path) -> Result<RestoreReport> {
        if !self.has_tables(copy, EVENTS) {
            return self.prepare_job_database(copy).await;
        }

        let database = Database::open(copy, self.database.clone(), &[COORDINATION, EVENTS])?;
        let restored = self.relay(coordination(&database), database)?;
        let report = self.prepare_relay(&restored, backup).await;
        restored.close().await;
        report
    }

    /// Prepares a copy that has no events, and so carries nothing over.
    async fn prepare_job_database(&self, copy: &Path) -> Result<RestoreReport> {
        let store = coordination(&Database::open(copy, self.database.clone(), &[COORDINATION])?);
        // Ends the sessions and sign-in links that the backup contains.
        let rotated = rotate_sessions(&store).await;
        store.close().await;
        rotated?;

        let mut report = RestoreReport::default();
        // True if the previous store has event tables of any version.
        let had_events = matches!(
            open_read_only(&self.file, &self.database, &[EVENTS]),
            Ok(_) | Err(Error::OldTables { .. })
        );
        if had_events {
            let problem = "the backup is a job database, but the previous store was a relay's";
            report.problems.push(problem.into());
        } else {
            // The restore undoes no decision if there is no previous store, or if no operator has changed its settings.
            report.has_only_jobs = !self.file.exists() || matches!(self.has_settings().await, Ok(false));
        }
        Ok(report)
    }

    /// Verifies the copy, carries over the previous store's decisions, and brings back the uploaded files.
    async fn prepare_relay(&self, restored: &Relay, backup: &Path) -> Result<RestoreReport> {
        let Relay(events, coordination, _) = restored;
        let mut report = RestoreReport::default();
        report.problems.extend(verify(&**events).await?);

        if self.file.exists() {
            let previous = self.open_source(&self.file, &self.database).await;
            report.carry_over(previous, restored, self.mode).await;
        }
        report.finish(restored).await;

        if let Some((folder, user)) = &self.media {
            let sources = [media_folder(backup)];
            let transfer = if self.mode.is_dry_run {
                Transfer::DryRun
            } else {
                Transfer::Restore
            };
            // Fill `folder` with the uploaded files that the restored store lists, from the backup's folder of uploads.
            let files = mirror(&**events, &sources, folder, *user, transfer).await?;
            report.problems.extend(files.problem());
        }

        events.check_writable().await?;
        report.events = Some(events.stats().await?.events);
        // Ends the sessions and sign-in links that the backup contains.
        rotate_sessions(coordination).await?;
        Ok(report)
    }

    /// Returns `true` if an operator has changed a relay's settings in the present store. Each change is an entry of
    /// `SETTINGS_STREAM`, so reading one entry is enough.
    async fn has_settings(&self) -> Result<bool> {
        let store = coordination(&open_read_only(&self.file, &self.database, &[COORDINATION])?);
        let first = store.stream(SETTINGS_STREAM)?.read_since(0, 1).await;
        store.close().await;
        Ok(!first?.is_empty())
    }

    /// Returns `false` only if the file is known to lack the tables of `schema`. Other errors surface when it is
    /// opened.
    fn has_tables(&self, path: &Path, schema: Schema) -> bool {
        !matches!(
            open_read_only(path, &self.database, &[schema]),
            Err(Error::NoTables(_))
        )
    }

    /// Opens the event store in `database`, and combines it with `coordination` and the configuration.
    fn relay(&self, coordination: Store, database: Database) -> Result<Relay> {
        let events = SqliteStore::on(database, self.events.clone(), &self.rows)?;
        Ok(Relay(Arc::new(events), coordination, self.setup.clone()))
    }

    /// Fails if another process has the store open.
    fn ensure_unused(&self) -> Result<()> {
        other_processes(&self.file).map_or(Ok(()), |others| Err(BackupError::InUse(others)))
    }
}

fn open_read_only(path: &Path, options: &Options, schemas: &[Schema]) -> Result<Database, Error> {
    let mut options = options.clone();
    options.read_only = true;
    Database::open(path, options, schemas)
}

/// The coordination store in a database, with no time limit for its reads.
fn coordination(database: &Database) -> Store {
    Store::new(SqliteEngine::on(database.clone(), Clock::system(), Duration::MAX))
}

/// Repairs the data that is derived from the events, such as indexes, and returns the remaining problems. Fails if the
/// file itself is damaged.
async fn verify(store: &dyn EventStore) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    let mut collect = |report| match report {
        CheckReport::Found(finding) if !finding.is_mended => findings.push(finding),
        _ => {}
    };
    let check = Check {
        repair: true,
        signatures: false,
    };
    store.check(check, &mut collect).await?;

    if let Some(finding) = findings.iter().find(|finding| finding.part == Part::File) {
        return Err(BackupError::Damaged(finding.text.clone()));
    }
    Ok(findings.into_iter().map(|finding| finding.text).collect())
}
