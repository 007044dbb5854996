//! Opens a store's components in memory, on PostgreSQL or in a SQLite file.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use esker_coord::{Location, sqlite::SCHEMA as COORDINATION};
use esker_db_sqlite::{Database, Error, Schema, Snapshot};
use esker_events::internal;
use esker_events_memory::MemoryStore;
use esker_events_sqlite::{SCHEMA as EVENTS, SqliteStore};
use esker_jobs::store::{self as shared, cannot_open_postgres};

use super::{Access, NOT_IN_MEMORY, OpenStore, Purpose, missing_hint, options};
use crate::{config::Config, exit::Usage, system};

/// Opens the components that the purpose needs, without preparing optional indexes or the search index.
pub(crate) async fn open_engine(
    config: &Config,
    location: &Location,
    purpose: Purpose,
    access: Access,
) -> anyhow::Result<OpenStore> {
    let creates = access.creates();
    match location {
        Location::Memory if purpose == Purpose::Coordination || !creates => {
            Err(Usage(NOT_IN_MEMORY.into()).into())
        }
        Location::Memory => Ok(OpenStore {
            events: Some(Arc::new(MemoryStore::open(options::events(config, purpose)))),
            ..OpenStore::default()
        }),
        Location::Postgres(url) => open_postgres(config, url, purpose, creates)
            .await
            .with_context(|| cannot_open_postgres(url)),
        Location::Sqlite { path, options } => {
            let exists = path.exists();
            if !creates {
                shared::ensure_exists(path, missing_hint(config))?;
            }

            let store = open_file(config, path, options, purpose, access)?;
            if let Some(database) = store.database.as_ref().filter(|_| purpose == Purpose::Serving) {
                check_streams_and_secrets(database).await?;
            }

            // A relay can read the file into the operating system's cache in the background.
            let preloaded = config.sqlite.preload_mib << 20;
            if exists && purpose == Purpose::Serving && preloaded > 0 {
                system::preload(path, preloaded)?;
            }
            Ok(store)
        }
    }
}

/// Fails if the tables of streams or secrets are damaged. A relay finds its settings and its key there by name, and would
/// otherwise start without them.
async fn check_streams_and_secrets(database: &Database) -> Result<(), Error> {
    let check = |snapshot: &mut Snapshot<'_>| {
        Ok::<_, Error>(
            [
                snapshot.check_table("esker_streams")?,
                snapshot.check_table("esker_secrets")?,
            ]
            .concat(),
        )
    };
    if database.read(Duration::MAX, check).await?.is_empty() {
        return Ok(());
    }
    Err(Error::Damaged(database.path().to_owned()))
}

/// Opens the components of a database that the purpose needs, on one handle.
async fn open_postgres(
    config: &Config,
    url: &str,
    purpose: Purpose,
    creates: bool,
) -> anyhow::Result<OpenStore> {
    let options = options::events_on_postgres(config, purpose);
    let (events, coordination) = match purpose {
        Purpose::Coordination if creates => (None, Some(esker_coord::open(url).await?)),
        Purpose::Coordination => (None, Some(esker_coord::open_existing(url).await?)),
        Purpose::Events => (Some(internal::open_postgres(url, options, creates).await?), None),
        Purpose::Serving | Purpose::Administration => {
            let replicas = config.postgres.read_urls.iter().map(String::as_str);
            let replicas: Vec<_> = replicas.filter(|_| purpose == Purpose::Serving).collect();
            let (events, coordination) =
                internal::open_postgres_with_coordination(url, &replicas, options, creates).await?;
            (Some(events), Some(coordination))
        }
    };

    Ok(OpenStore {
        events,
        coordination,
        ..OpenStore::default()
    })
}

/// Opens a SQLite file as it is, without checking or upgrading the versions of its tables, as a backup needs.
pub(crate) fn open_whole(config: &Config, location: Location) -> anyhow::Result<Database> {
    let Location::Sqlite {
        path,
        options: url_options,
    } = location
    else {
        return Err(Usage("`backup` only supports SQLite; use `pg_dump` for PostgreSQL".into()).into());
    };
    shared::ensure_exists(&path, missing_hint(config))?;
    shared::open_whole(&path, &url_options, options::database(config, Purpose::Events))
}

/// Opens a SQLite file once, and puts the components that the purpose needs on that handle. The
/// file gets no tables for other components. `url_options` override the configuration.
fn open_file(
    config: &Config,
    path: &Path,
    url_options: &str,
    purpose: Purpose,
    access: Access,
) -> anyhow::Result<OpenStore> {
    let schemas: &[Schema] = match purpose {
        Purpose::Events => &[EVENTS],
        Purpose::Serving | Purpose::Administration => &[COORDINATION, EVENTS],
        Purpose::Coordination => &[COORDINATION],
    };

    let options = options::database(config, purpose);
    let (database, read_budget) = shared::open_file(path, url_options, options, schemas, access)?;
    let mut store = OpenStore {
        database: Some(database.clone()),
        may_lengthen_log: !config.origins.sqlite_wal_bytes.is_chosen()
            && !url_options
                .split('&')
                .any(|option| option.starts_with("wal_limit_bytes=")),
        ..OpenStore::default()
    };

    if purpose.needs_events() {
        let mut events = options::events(config, purpose);
        events.query_budget = read_budget.unwrap_or(events.query_budget);
        let sqlite = SqliteStore::on(database.clone(), events, &options::rows(config, purpose))
            .with_context(|| shared::cannot_open(path))?;
        store.events = Some(Arc::new(sqlite.clone()));
        store.sqlite = Some(sqlite);
    }
    if purpose != Purpose::Events {
        let test_clock = None;
        store.coordination = Some(shared::on_file(database, test_clock, read_budget));
    }
    Ok(store)
}
