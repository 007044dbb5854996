//! Restores a backup without undoing later bans and deletions (RELAY-104, 105).
//!
//! A restore makes a [`StagedCopy`] of the backup beside the store's file. It verifies that copy,
//! and *carries over* the decisions, such as bans and deletions, that were recorded since the
//! backup: it repeats them in the copy. Only then does the copy replace the *previous* store.
//!
//! [`Restorer::replace`] has those steps. `sources.rs` opens the stores that a restore or a merge reads from.
//!
//! # Invariants
//!
//! - The backup itself is never changed, and the previous store is kept under another name.
//! - Nothing is replaced while another process has the store open, or in a dry run.
//! - A previous store that cannot be read does not prevent the restore. The report gives the
//!   reason.

mod sources;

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
    AccessRule, Carried, Relay, SETTINGS_STREAM, Setup, carry_over, finish_restore, rotate_sessions,
};

pub(crate) use self::sources::SourceStore;
use crate::backup::{
    BackupError, Result,
    staging::StagedCopy,
    uploads::{Transfer, fill_media_folder, media_folder},
};

/// Restores a store, with the options that its relay has.
pub(crate) struct Restorer {
    /// The store's file. Temporary copies are made beside it.
    pub(crate) file: PathBuf,
    pub(crate) database_options: Options,
    pub(crate) event_options: esker_events_api::Options,
    pub(crate) sqlite_settings: esker_events_sqlite::Settings,
    pub(crate) setup: Setup,
    pub(crate) media_folder: Option<PathBuf>,
    /// The id of the system user who must own the uploaded files, if any.
    pub(crate) media_owner: Option<u32>,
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

/// The outcome of a restore, for the operator.
#[derive(Default)]
pub(crate) struct RestoreReport {
    /// The number of events in the restored store. `None` for a job database, which has no event tables.
    pub(crate) events: Option<u64>,
    /// `None` in a dry run, or if there was no previous store.
    pub(crate) previous_path: Option<PathBuf>,
    pub(crate) carry_over: CarryOver,
    pub(crate) problems: Vec<String>,
    /// The limits on readers and writers that the backup records, and that the restored relay may lack (RELAY-164).
    pub(crate) missing_access: Vec<AccessRule>,
}

/// What has become of the decisions that were recorded since the backup.
#[derive(Default)]
pub(crate) enum CarryOver {
    /// Any such decisions are undone, because there is no previous store to read them from, or the backup is a job
    /// database.
    #[default]
    NotAttempted,
    /// The backup is a job database, and there is no sign of decisions that the restore could undo.
    Needless,
    Done(Box<Carried>),
    /// The previous store could not be used.
    Failed(BackupError),
}

impl CarryOver {
    /// Repeats the decisions of the previous store in the restored one.
    pub(crate) async fn run(previous: Result<SourceStore>, restored: &Relay, mode: RestoreMode) -> Self {
        let previous = match previous {
            Ok(previous) => previous,
            Err(error) => return Self::Failed(error),
        };
        let carried = Box::pin(carry_over(&previous.relay, restored, mode.takes_grants)).await;
        previous.relay.close().await;
        match carried {
            Ok(carried) => Self::Done(Box::new(carried)),
            Err(error) => Self::Failed(error.into()),
        }
    }

    pub(crate) fn carried(&self) -> Option<&Carried> {
        match self {
            Self::Done(carried) => Some(carried),
            _ => None,
        }
    }
}

impl RestoreReport {
    /// Makes the restored store ready for clients: it notes the access rules of the backup that the
    /// relay may lack, and publishes the lists of its rooms again. A failure is only reported,
    /// because the store is still worth having.
    pub(crate) async fn finish_restore(&mut self, restored: &Relay) {
        match finish_restore(restored).await {
            Ok(missing) => self.missing_access = missing,
            Err(error) => self.problems.push(format!(
                "cannot check the access rules and the lists of rooms ({error}); run `esker check --repair`"
            )),
        }
    }
}

impl Restorer {
    /// Replaces the store with a backup, and keeps the previous store beside it.
    pub(crate) async fn replace(&self, backup: &Path, backup_options: &Options) -> Result<RestoreReport> {
        if !self.mode.is_dry_run {
            self.ensure_no_other_process()?;
        }

        // This error tells the operator that the store is as it was.
        let unchanged = |error| BackupError::Unchanged(Box::new(error));
        let staged = self.stage(backup, backup_options).await.map_err(unchanged)?;
        // The note beside a store records how far its counters have come. The copy's counters must jump past that.
        staged.inherit_note(&self.file)?;
        let mut report = self.prepare(&staged.file, backup).await.map_err(unchanged)?;

        // A process may have opened the store while the copy was prepared.
        if !self.mode.is_dry_run {
            self.ensure_no_other_process()?;
            report.previous_path = staged.swap(&self.file)?;
        }
        Ok(report)
    }

    /// Copies a backup to the store's disk. Fails if the backup has no tables of a store.
    async fn stage(&self, backup: &Path, backup_options: &Options) -> Result<StagedCopy> {
        let copy = StagedCopy::copy(backup, &self.file, backup_options.clone()).await?;
        let is_store =
            self.may_have_tables(&copy.file, EVENTS) || self.may_have_tables(&copy.file, COORDINATION);
        is_store.then_some(copy).ok_or(BackupError::Empty)
    }

    /// Makes the copy of a backup ready to become the store.
    async fn prepare(&self, copy: &Path, backup: &Path) -> Result<RestoreReport> {
        if !self.may_have_tables(copy, EVENTS) {
            return self.prepare_job_database(copy).await;
        }

        let database = Database::open(copy, self.database_options.clone(), &[COORDINATION, EVENTS])?;
        let restored = self.relay_in(database)?;
        let report = self.prepare_relay(&restored, backup).await;
        restored.close().await;
        report
    }

    /// Prepares a copy that has no events, and so carries nothing over. Like any restore, it ends the operators'
    /// sessions.
    async fn prepare_job_database(&self, copy: &Path) -> Result<RestoreReport> {
        let store = coordination_in(&Database::open(
            copy,
            self.database_options.clone(),
            &[COORDINATION],
        )?);
        let rotated = rotate_sessions(&store).await;
        store.close().await;
        rotated?;

        let mut report = RestoreReport::default();
        // Outdated tables count too.
        let previous_had_events = matches!(
            open_read_only(&self.file, &self.database_options, &[EVENTS]),
            Ok(_) | Err(Error::OldTables { .. })
        );
        if previous_had_events {
            let problem = "the backup is a job database, but the previous store was a relay's";
            report.problems.push(problem.into());
        } else if !self.file.exists() || matches!(self.previous_has_settings().await, Ok(false)) {
            report.carry_over = CarryOver::Needless;
        }
        Ok(report)
    }

    /// Verifies the copy, carries over the previous store's decisions, and brings back the uploaded files.
    async fn prepare_relay(&self, restored: &Relay, backup: &Path) -> Result<RestoreReport> {
        let Relay(events, coordination, _) = restored;
        let mut report = RestoreReport::default();
        report.problems.extend(repair_and_verify(&**events).await?);

        if self.file.exists() {
            let previous = self.open_source(&self.file, &self.database_options).await;
            report.carry_over = CarryOver::run(previous, restored, self.mode).await;
        }
        report.finish_restore(restored).await;

        if let Some(folder) = &self.media_folder {
            let sources = [media_folder(backup)];
            let transfer = if self.mode.is_dry_run {
                Transfer::DryRun
            } else {
                Transfer::Restore
            };
            let files = fill_media_folder(&**events, &sources, folder, self.media_owner, transfer).await?;
            report.problems.extend(files.problem());
        }

        events.check_writable().await?;
        report.events = Some(events.stats().await?.events);
        // Every restore ends the operators' sessions and sign-in links.
        rotate_sessions(coordination).await?;
        Ok(report)
    }

    /// Returns `true` if an operator has changed a relay's settings in the previous store.
    async fn previous_has_settings(&self) -> Result<bool> {
        let store = coordination_in(&open_read_only(
            &self.file,
            &self.database_options,
            &[COORDINATION],
        )?);
        let first = store.stream(SETTINGS_STREAM)?.read_since(0, 1).await;
        store.close().await;
        Ok(!first?.is_empty())
    }

    /// Ignores other errors than missing tables. They surface when the file is opened.
    fn may_have_tables(&self, path: &Path, schema: Schema) -> bool {
        !matches!(
            open_read_only(path, &self.database_options, &[schema]),
            Err(Error::NoTables(_))
        )
    }

    /// Opens both components of a file.
    fn relay_in(&self, database: Database) -> Result<Relay> {
        self.relay_of(coordination_in(&database), database)
    }

    /// Combines a coordination store with the events in `database`.
    fn relay_of(&self, coordination: Store, database: Database) -> Result<Relay> {
        let events = SqliteStore::on(database, self.event_options.clone(), &self.sqlite_settings)?;
        Ok(Relay(Arc::new(events), coordination, self.setup.clone()))
    }

    fn ensure_no_other_process(&self) -> Result<()> {
        other_processes(&self.file).map_or(Ok(()), |others| Err(BackupError::InUse(others)))
    }
}

fn open_read_only(path: &Path, options: &Options, schemas: &[Schema]) -> Result<Database, Error> {
    let mut options = options.clone();
    options.read_only = true;
    Database::open(path, options, schemas)
}

/// The coordination store in a database, with no time limit for its reads.
fn coordination_in(database: &Database) -> Store {
    Store::new(SqliteEngine::on(database.clone(), Clock::system(), Duration::MAX))
}

/// Repairs the data that is derived from the events, such as indexes, and returns the remaining problems. Fails if the
/// file itself is damaged.
async fn repair_and_verify(store: &dyn EventStore) -> Result<Vec<String>> {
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
