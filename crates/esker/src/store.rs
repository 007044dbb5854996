//! Opens the store that a command works on.
//!
//! A command states a [`Purpose`], which selects the components, and an [`Access`], which says
//! whether the store may be changed or created. It adds no tables that its purpose does not need,
//! because the database may be an app's ([`jobs_only`]).
//!
//! [`open_at`] first rules out a job database, then opens the engine (`engines.rs`), and then adds the optional
//! indexes and the search index. `paths.rs` finds a store's files and folders.

mod engines;
pub(crate) mod jobs_only;
mod memory;
pub(crate) mod options;
mod owner;
mod paths;
mod uploads;

use std::{sync::Arc, time::Duration};

use esker_coord::{Location, Store, sqlite::SCHEMA as COORDINATION};
use esker_db_sqlite::{Database, Error, Schema};
use esker_events::internal;
use esker_events_api::EventStore;
use esker_events_sqlite::{SCHEMA as EVENTS, SqliteStore};
pub(crate) use esker_jobs::store::{Access, is_unavailable};

use self::jobs_only::JobDatabase;
pub(crate) use self::{
    engines::{open_engine, open_whole},
    owner::{folder_of, give_media, note as note_owner, restore_owners, unreadable_media, user_of},
    paths::{
        backup_folder, configured, ensure_not_lost, file, is_backup, is_same, missing_hint,
        probably_meant_file, search_folder, warn_of_wrong_folder,
    },
    uploads::fill_media,
};
pub(crate) use crate::{
    backup::uploads::{FileCounts, Transfer, media_folder},
    service::when_available,
};
use crate::{config::Config, exit::Usage, service, system};

/// The purpose for which a command opens the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Events alone. Queries have no time limit, as Ctrl-C stops them.
    Events,
    /// Both components, for a relay that serves clients. `events.query_secs` limits each query.
    Serving,
    /// Both components, for a command on the relay's settings.
    Administration,
    /// Queues, streams, locks and schedules.
    Coordination,
}

impl Purpose {
    fn needs_events(self) -> bool {
        self != Self::Coordination
    }
}

/// An open store, with the components that its purpose needs.
#[derive(Default)]
pub(crate) struct OpenStore {
    events: Option<Arc<dyn EventStore>>,
    coordination: Option<Store>,
    /// The SQLite file that holds both components. A store in memory or on PostgreSQL has none.
    database: Option<Database>,
    /// The event store in that file, without the search wrapper. Bulk loads need its concrete type.
    sqlite: Option<SqliteStore>,
    /// True if a bulk load may let the write-ahead log grow, because the user has not chosen the log's size.
    may_lengthen_log: bool,
    /// True if the database has no tables for events. `events` is then an empty store in memory.
    pub(crate) is_job_database: bool,
    /// The folder for the search index of a backup.
    temporary_index: Option<tempfile::TempDir>,
}

const NOT_IN_MEMORY: &str =
    "an in-memory store works only with `serve` and `import`; use `--store sqlite:PATH`";

/// The time between two checks that the files of a store are still there.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn open(config: &Config, purpose: Purpose, access: Access) -> anyhow::Result<OpenStore> {
    open_at(config, &configured(config)?, purpose, access).await
}

/// Opens the configured store for a command on the relay's settings.
///
/// A job database gets the tables of events only if the relay signs lists of members or rooms, which are events.
pub(crate) async fn open_settings(config: &Config, access: Access) -> anyhow::Result<OpenStore> {
    let location = configured(config)?;
    if access == Access::Change
        && !config.members.enabled
        && !config.rooms.enabled
        && let Some(jobs) = JobDatabase::find(config, &location).await?
    {
        return jobs
            .open(config, &location, Purpose::Administration, access)
            .await;
    }
    open_at(config, &location, Purpose::Administration, access).await
}

/// False if the configured store is a SQLite file that has only ever had events.
pub(crate) fn has_coordination(config: &Config) -> bool {
    !matches!(
        probe_tables(config, &[COORDINATION]),
        Some(Err(Error::NoTables(_)))
    )
}

/// True if the configured store is a SQLite file whose tables of events need no upgrade.
pub(crate) fn has_current_events(config: &Config) -> bool {
    matches!(probe_tables(config, &[EVENTS]), Some(Ok(())))
}

/// Tries to read these tables, if the configured store is a SQLite file.
fn probe_tables(config: &Config, schemas: &[Schema]) -> Option<Result<(), Error>> {
    let mut options = options::database_at(config, &configured(config).ok()?, Purpose::Coordination).ok()?;
    options.read_only = true;
    Some(Database::open(&file(config)?, options, schemas).map(drop))
}

/// Opens the store at another location, with the configured options.
pub(crate) async fn open_at(
    config: &Config,
    location: &Location,
    purpose: Purpose,
    access: Access,
) -> anyhow::Result<OpenStore> {
    if purpose.needs_events() {
        system::avoid_huge_pages();
    }
    if let Location::Sqlite { path, .. } = location
        && purpose.needs_events()
        && access.creates()
    {
        ensure_not_lost(path)?;
    }
    // Tell the service manager why the start may take long.
    match location {
        Location::Sqlite { path, .. } => service::opening(path),
        _ => service::step("connecting to the database, or migrating it"),
    }
    // Root may be running this command in another user's store.
    owner::note(location, search_folder(config, location));

    // A command that only reads, or only changes existing events, must not add the tables of events to a job
    // database. It gets an empty event store in memory instead.
    let adds_no_events = only_reads(access) || (purpose, access) == (Purpose::Events, Access::Change);
    if purpose.needs_events()
        && adds_no_events
        && let Some(jobs) = JobDatabase::find(config, location).await?
    {
        return jobs.open(config, location, purpose, access).await;
    }

    let mut store = open_engine(config, location, purpose, access).await?;
    // Give the new files to their owner at once, because the service may start while this command fills the store.
    restore_owners();

    // Record the optional indexes that the configuration asks for. A relay builds the missing ones in the background.
    if let Some(events) = store.events.as_ref().filter(|_| access.creates()) {
        service::step("preparing the indexes");
        events.set_indexes(config.indexes()).await?;
        if purpose == Purpose::Serving {
            internal::build_indexes(Arc::clone(events));
        }
    }

    if config.search.enabled {
        add_search(&mut store, config, location, purpose, access).await?;
    }
    Ok(store)
}

/// Wraps the store's events, if it has any, with the search index.
async fn add_search(
    store: &mut OpenStore,
    config: &Config,
    location: &Location,
    purpose: Purpose,
    access: Access,
) -> anyhow::Result<()> {
    let Some(events) = store.events.take() else {
        return Ok(());
    };
    let budget = options::events(config, purpose).query_budget;
    let mut folder = search_folder(config, location);
    if only_reads(access) && is_backup(location) {
        // A backup must not use the live store's index. Without a temporary folder, the index is kept in memory.
        store.temporary_index = tempfile::tempdir().ok();
        folder = store
            .temporary_index
            .as_ref()
            .map(|parent| parent.path().join("search"));
    }
    service::step("verifying the search index");
    // A relay opens the index at once. Another command opens it with its first search.
    let opens_at_once = purpose == Purpose::Serving;
    store.events = Some(internal::with_search(events, folder, budget, opens_at_once).await?);
    Ok(())
}

fn only_reads(access: Access) -> bool {
    matches!(access, Access::Read | Access::Inspect)
}

impl OpenStore {
    /// The events, if the store was opened for them.
    pub(crate) fn events(&self) -> &Arc<dyn EventStore> {
        self.events
            .as_ref()
            .expect("the purpose of the command includes events")
    }

    /// The queues, streams, locks and schedules. A store in memory has none.
    pub(crate) fn coordination(&self) -> Result<&Store, Usage> {
        self.coordination
            .as_ref()
            .ok_or_else(|| Usage(NOT_IN_MEMORY.into()))
    }

    /// The file of a store on SQLite.
    pub(crate) fn database(&self) -> Option<&Database> {
        self.database.as_ref()
    }

    /// Prepares the store for many inserts, for whose commits no client waits.
    pub(crate) fn begin_bulk_load(&self) {
        let Some(sqlite) = &self.sqlite else { return };
        sqlite.begin_bulk_load();
        if self.may_lengthen_log {
            sqlite.database().checkpoint_late();
        }
    }

    /// Does the work that a bulk load has put off.
    pub(crate) async fn end_bulk_load(&self) -> Result<(), esker_events_api::Error> {
        self.events().finish_removals().await?;
        match &self.sqlite {
            Some(sqlite) => sqlite.end_bulk_load().await,
            None => Ok(()),
        }
    }

    /// Resolves when somebody has removed or replaced the store's files, or a flush has failed. The store is then unusable.
    pub(crate) async fn lost(&self) -> Error {
        loop {
            tokio::time::sleep(FILE_CHECK_INTERVAL).await;
            if let Some(Err(error)) = self.database.as_ref().map(Database::check_files) {
                return error;
            }
        }
    }

    /// Finishes the store's pending work, and closes it.
    pub(crate) async fn close(&self) {
        if let Some(events) = &self.events {
            events.close().await;
        }
        if let Some(coordination) = &self.coordination {
            coordination.close().await;
        }
        if let Some(database) = &self.database {
            database.close().await;
        }
    }
}
