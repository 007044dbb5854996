//! Opens the store for a command, and waits out failures of its database.
//!
//! The program `esker` also uses the public functions for the store of its Nostr relay.

mod waiting;

use std::{path::Path, time::Duration};

use anyhow::Context as _;
use esker_coord::{
    Clock, Error, Location, Store,
    sqlite::{SCHEMA, Settings, SqliteEngine},
};
use esker_db_sqlite::{
    Database, Options, Schema, Snapshot, ensure_migrated, open_for_reading, open_sparing_backup,
    rusqlite::{self, Connection},
};

pub use self::waiting::{is_unavailable, when_available};
use crate::{
    context::Context,
    exit::{Exit, Usage},
};

/// The way in which a command uses the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Read a store, also on a read-only file system. It must exist, because an empty result for a mistyped path would
    /// mislead.
    Read,
    /// Read a store that exists, with a handle that can take locks and save positions. A backup is opened as a temporary copy.
    Inspect,
    /// Change a store that exists.
    Change,
    /// Change the store, or create it.
    Create,
    /// Change the store, or create it and say so, as the path may be mistyped.
    Announce,
}

impl Access {
    /// The access of a command that has a dry run, or that may only list.
    pub fn read_if(only_reads: bool) -> Self {
        if only_reads { Self::Read } else { Self::Change }
    }

    /// Returns `true` if a missing store is created.
    pub fn creates(self) -> bool {
        matches!(self, Self::Create | Self::Announce)
    }
}

/// Opens the store. Without a clock, it uses that of its database.
pub(crate) async fn open(context: &Context, access: Access, clock: Option<Clock>) -> anyhow::Result<Store> {
    let store = match &context.location {
        Location::Sqlite {
            path,
            options: url_options,
        } => {
            if !access.creates() {
                ensure_exists(path, context.missing_hint)?;
            }
            let (database, read_budget) =
                open_file(path, url_options, context.sqlite.clone(), &[SCHEMA], access)?;
            on_file(database, clock, read_budget)
        }
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            use esker_coord::postgres::{Options, PostgresEngine};
            let options = Options {
                create: access.creates(),
                clock,
                ..Options::default()
            };
            let engine = PostgresEngine::open(url, options).await.map_err(Error::from);
            Store::new(engine.with_context(|| cannot_open_postgres(url))?)
        }
        // This fails, and names the missing feature.
        #[cfg(not(feature = "postgres"))]
        Location::Postgres(url) => esker_coord::open(url).await?,
        Location::Memory => anyhow::bail!(Usage(
            "this command cannot use an in-memory store; use `--store sqlite:PATH`".into()
        )),
    };

    if let Some(relay) = &context.relay {
        relay.opened(&context.location);
    }
    Ok(store)
}

/// Wraps an open SQLite file as a store. `read_budget` is the time limit for reads, and `None` selects a default.
pub fn on_file(database: Database, clock: Option<Clock>, read_budget: Option<Duration>) -> Store {
    let usual = Settings::default();
    let read_budget = read_budget.unwrap_or(usual.read_budget);
    Store::new(SqliteEngine::on(
        database,
        clock.unwrap_or(usual.clock),
        read_budget,
    ))
}

/// Fails if a SQLite file does not exist. The error ends with `hint`.
pub fn ensure_exists(path: &Path, hint: &str) -> anyhow::Result<()> {
    let exists = path.try_exists();
    let exists = exists.with_context(|| format!("cannot access the store at {}", path.display()))?;
    anyhow::ensure!(exists, "there is no store at {}{hint}", path.display());
    Ok(())
}

/// Opens a SQLite file with the tables of `schemas`. Also returns the time limit for reads, if its URL has one.
pub fn open_file(
    path: &Path,
    url_options: &str,
    mut options: Options,
    schemas: &[Schema],
    access: Access,
) -> anyhow::Result<(Database, Option<Duration>)> {
    let read_budget = options.set_from_url(url_options).map_err(Usage)?;

    let is_new = !path.exists();

    // With `migrate=false` in the URL, outdated tables are an error instead of being upgraded.
    let opened = ensure_migrated(path, url_options, schemas).and_then(|()| match access {
        Access::Read => open_for_reading(path, options, schemas),
        Access::Inspect => open_sparing_backup(path, options, schemas),
        _ => Database::open(path, options, schemas),
    });
    let database = opened.with_context(|| cannot_open(path))?;

    if is_new && access == Access::Announce {
        eprintln!("created a new store at {}", path.display());
    }
    Ok((database, read_budget))
}

/// Opens a SQLite file for reading, whatever the versions of its tables.
pub fn open_whole(path: &Path, url_options: &str, mut options: Options) -> anyhow::Result<Database> {
    options.read_only = true;
    options.set_from_url(url_options).map_err(Usage)?;
    Database::open(path, options, &[]).with_context(|| cannot_open(path))
}

/// Runs one read on an open file, and then closes the file.
pub async fn read_and_close<T: Send + 'static>(
    database: Database,
    read: fn(&Connection) -> rusqlite::Result<T>,
) -> Result<T, esker_db_sqlite::Error> {
    let work = move |snapshot: &mut Snapshot<'_>| Ok(read(snapshot.connection())?);
    let found = database.read(Duration::MAX, work).await;
    database.close().await;
    found
}

pub fn cannot_open(path: &Path) -> String {
    format!("cannot open the store at {}", path.display())
}

/// The start of an error message. It names the servers, which the driver's errors do not.
#[cfg_attr(
    not(feature = "postgres"),
    expect(unused_variables, reason = "only the engine can read the URL")
)]
pub fn cannot_open_postgres(url: &str) -> String {
    #[cfg(feature = "postgres")]
    if let Ok(migrator) = esker_db_postgres::Migrator::new(url) {
        return format!("cannot open the PostgreSQL store at {}", migrator.server_names());
    }
    "cannot open the PostgreSQL store".to_owned()
}

/// Runs `work` on the configured store, and closes the store afterwards.
pub(crate) async fn run(
    context: &Context,
    access: Access,
    work: impl AsyncFnOnce(&Store) -> anyhow::Result<Exit>,
) -> anyhow::Result<Exit> {
    let store = open(context, access, None).await?;
    let exit = work(&store).await;
    store.close().await;
    exit
}

/// Like [`run`], for a command that runs until it is stopped: it waits for a database that is not there yet.
pub(crate) async fn run_when_available(
    context: &Context,
    access: Access,
    work: impl AsyncFnOnce(&Store) -> anyhow::Result<Exit>,
) -> anyhow::Result<Exit> {
    let on_wait = |reason: Option<&str>| {
        if let Some(relay) = &context.relay {
            relay.waiting(reason);
        }
    };

    let opening = when_available(async || open(context, access, None).await, on_wait);
    let Some(store) = context.interrupt.race(opening).await.transpose()? else {
        return Ok(Exit::Interrupted);
    };

    let exit = work(&store).await;

    // Closing waits for the running queries, which can take most of a minute if PostgreSQL is unresponsive (CJ-39).
    if store.kind() != "postgres" {
        store.close().await;
    } else if tokio::time::timeout(CLOSE_TIMEOUT, store.close()).await.is_err() {
        tracing::warn!("the database has not answered all calls; exiting without them");
    }
    exit
}

/// How long a command that was stopped waits for its connections to PostgreSQL to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a failure of the database: a server needs time to come back.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Pauses before the next try if the database failed. Any other error is returned, as a retry would not help.
pub(crate) async fn pause_before_retry(store: &Store, error: Error) -> Result<(), Error> {
    if store.is_closed() || !matches!(error, Error::Database { .. }) {
        return Err(error);
    }
    tracing::warn!(error = error.report(), "the database failed; retrying");
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(())
}
