//! An app's job database: a store with the tables of coordination, but not those of events (RELAY-150).
//!
//! An application can use Esker for its jobs alone. If a relay's command opened that database as usual, it would
//! create the tables of events there. So commands get an empty event store in memory instead.
//!
//! A store records the version of each component's tables, under the names `coord` and `events`,
//! and 0 means none. That record may be damaged, so a store counts as a job database only if the
//! tables of events are absent too.

use std::{
    sync::{Arc, Once},
    time::Duration,
};

use esker_coord::Location;
use esker_db_api::versions::{VersionStatus, Versions};
use esker_db_sqlite::{Error, Snapshot, read_versions};
use esker_events_api::{Part, Reporter, check::found};
use esker_events_memory::MemoryStore;
use esker_jobs::store::{open_file, read_and_close};
use tracing::subscriber::{NoSubscriber, with_default};

use super::{Access, OpenStore, Purpose, open_engine, open_whole, options};
use crate::{config::Config, exit::Usage};

pub(crate) struct JobDatabase {
    /// True if opening its tables would upgrade them, which may lock out the app's workers.
    is_outdated: bool,
}

impl JobDatabase {
    /// Returns `None` for any other store, and for one that cannot be read: the ordinary open then reports why.
    pub(crate) async fn find(config: &Config, location: &Location) -> anyhow::Result<Option<Self>> {
        match location {
            Location::Sqlite { .. } => Ok(Self::find_in_file(config, location).await),
            #[cfg(feature = "postgres")]
            Location::Postgres(url) => match Self::find_on_postgres(url).await {
                // The server is unreachable. Report that now, because the ordinary open would wait as long again.
                Err(error) if error.is_unavailable() => {
                    Err(anyhow::Error::new(error).context(esker_jobs::store::cannot_open_postgres(url)))
                }
                found => Ok(found.ok().flatten()),
            },
            _ => Ok(None),
        }
    }

    /// Looks at the tables of a SQLite file, without changing them.
    async fn find_in_file(config: &Config, location: &Location) -> Option<Self> {
        // Logging is off, because the ordinary open logs the same warnings.
        let database = with_default(NoSubscriber::new(), || open_whole(config, location.clone())).ok()?;
        let versions = read_and_close(database, |connection| {
            let versions = read_versions(connection)?;
            // A relay whose list of versions is damaged must not look empty, so look for its tables too. `tag_graves`
            // is a table of the event store's first file format.
            let has_events = versions.of("events") > 0
                || connection.table_exists(None, "esker_events")?
                || connection.table_exists(None, "tag_graves")?;
            Ok((!has_events && versions.of("coord") > 0).then_some(versions))
        })
        .await;
        // The first `?` returns for an unreadable file, and the second for a store that is not a job database.
        Some(Self::new(&versions.ok()??, esker_coord::sqlite::SCHEMA.upgrades))
    }

    #[cfg(feature = "postgres")]
    async fn find_on_postgres(url: &str) -> Result<Option<Self>, esker_db_postgres::Error> {
        const HAS_EVENTS: &str =
            "SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = $1 AND tablename = 'event_tags')";

        let schema = esker_coord::postgres::SCHEMA;
        let migrator = esker_db_postgres::Migrator::open(url).await?;
        let versions = migrator.versions().await?;

        // A relay whose version is missing must not look empty.
        let events = esker_db_postgres::Schema {
            unrecorded: Some(HAS_EVENTS),
            ..esker_events_postgres::SCHEMA
        };
        let is_found = versions.of("events") == 0
            && (versions.of("coord") > 0 || migrator.has_unrecorded(&schema).await?)
            && !migrator.has_unrecorded(&events).await?;
        Ok(is_found.then(|| Self::new(&versions, schema.upgrades)))
    }

    fn new(versions: &Versions, upgrades: &[&str]) -> Self {
        Self {
            is_outdated: matches!(versions.status("coord", upgrades), VersionStatus::Outdated(_)),
        }
    }

    /// Opens it as a relay's store that has no events. Old tables are upgraded only for a command that needs them.
    pub(super) async fn open(
        self,
        config: &Config,
        location: &Location,
        purpose: Purpose,
        access: Access,
    ) -> anyhow::Result<OpenStore> {
        print_note();

        // A command on the relay's settings needs the tables of coordination, and may upgrade them. A command on
        // events opens them only if they are current. Otherwise it gets the bare SQLite file, or on PostgreSQL
        // nothing.
        let mut store = OpenStore::default();
        if purpose != Purpose::Events {
            store = open_engine(config, location, Purpose::Coordination, access).await?;
        } else if !self.is_outdated {
            store = open_engine(config, location, Purpose::Coordination, Access::Read).await?;
        } else if matches!(location, Location::Sqlite { .. }) {
            store.database = Some(open_whole(config, location.clone())?);
        }

        store.events = Some(Arc::new(MemoryStore::open(options::events(config, purpose))));
        store.is_job_database = true;
        Ok(store)
    }
}

/// Says once that the store is a job database.
fn print_note() {
    static NOTE: Once = Once::new();
    NOTE.call_once(|| eprintln!("note: this store is a job database, and has no relay's events"));
}

/// Opens an empty relay in memory, on which commands about rooms and invites run instead of on a job database. A job
/// database has neither, and looking for them there would store a relay key in it.
pub(crate) async fn empty_relay(config: &Config) -> anyhow::Result<OpenStore> {
    print_note();
    let mut store = open_engine(config, &Location::Memory, Purpose::Administration, Access::Create).await?;
    store.coordination = Some(esker_coord::open("memory:").await?);
    Ok(store)
}

/// Checks the structure of every table of a SQLite file. On PostgreSQL, it checks that the tables can be read.
pub(crate) async fn check(store: &OpenStore, report: Reporter<'_>) -> anyhow::Result<()> {
    const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY name";
    // Only SQLite has a `database`. On PostgreSQL, `open` leaves `coordination` unset if the tables are outdated.
    let Some(database) = &store.database else {
        let Some(coordination) = &store.coordination else {
            anyhow::bail!(
                "the tables are of an older release, and were not checked; run `esker migrate` first"
            );
        };
        coordination.inspect().await?;
        return Ok(());
    };

    let check = |snapshot: &mut Snapshot<'_>| {
        let tables: Vec<String> = snapshot
            .connection()
            .prepare(TABLES)?
            .query_map([], |row| row.get(0))?
            .collect::<Result<_, _>>()?;
        let mut problems = Vec::new();
        for table in tables {
            // Some damage prevents the check itself.
            problems.extend(
                snapshot
                    .check_table(&table)
                    .unwrap_or_else(|error| vec![format!("{table}: {error}")]),
            );
        }
        Ok::<_, Error>(problems)
    };

    for problem in database.read(Duration::MAX, check).await? {
        let is_repaired = false;
        found(
            report,
            Part::File,
            format!("{problem}; restore a backup"),
            is_repaired,
        );
    }
    Ok(())
}

/// Reclaims the space of removed jobs in the configured store. Returns its size before and after, in bytes.
pub(crate) async fn compact(
    config: &Config,
    report: &mut (dyn FnMut(u64, u64) + Send),
) -> anyhow::Result<(u64, u64)> {
    match super::configured(config)? {
        Location::Sqlite { path, options } => {
            let configured = options::database(config, Purpose::Coordination);
            let (database, _) = open_file(&path, &options, configured, &[], Access::Change)?;
            let sizes = database.compact(report).await;
            database.close().await;
            Ok(sizes?)
        }
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            let options = esker_db_postgres::Options {
                create: false,
                ..Default::default()
            };
            let database = esker_db_postgres::Database::open(&url, options, &[]).await?;
            let sizes = database.compact(report).await;
            database.close().await;
            Ok(sizes?)
        }
        _ => Err(Usage(super::NOT_IN_MEMORY.into()).into()),
    }
}

/// Waits for as long as the configured store is a job database.
pub(crate) async fn wait_for_relay(config: &Config) -> anyhow::Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    let location = super::configured(config)?;
    eprintln!("note: waiting until a relay uses this store");
    while super::when_available(async || JobDatabase::find(config, &location).await)
        .await?
        .is_some()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
