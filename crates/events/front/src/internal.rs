//! Parts of opening a store that the program `esker` shares with this crate. They may change in any release.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{Error as StoreError, EventStore, Options};
use siphasher::sip::SipHasher13;

#[cfg(feature = "coord")]
pub use crate::write_turn::open_postgres as open_postgres_with_coordination;

/// Opens the events of a database such as `postgres://user@host/database`. `create` allows to create a schema that is
/// missing. Call this on a tokio runtime, which the store uses from then on. The URL takes the options of libpq and `schema`,
/// `pool_size` and `listener`.
#[cfg(feature = "postgres")]
pub async fn open_postgres(
    url: &str,
    options: Options,
    create: bool,
) -> Result<Arc<dyn EventStore>, StoreError> {
    use esker_events_postgres::{DatabaseOptions, PostgresStore};

    let database = DatabaseOptions {
        create,
        ..DatabaseOptions::default()
    };
    Ok(Arc::new(PostgresStore::open(url, options, database).await?))
}

/// Fails, because this build leaves PostgreSQL out.
#[cfg(not(feature = "postgres"))]
#[expect(clippy::unused_async, reason = "the signature is the same in every build")]
pub async fn open_postgres(_: &str, _: Options, _: bool) -> Result<Arc<dyn EventStore>, StoreError> {
    Err(StoreError::Engine(
        "this build has no PostgreSQL support: enable the feature `postgres`".into(),
    ))
}

/// The memory that the writers of a search index take at most, in bytes.
#[cfg(feature = "search")]
pub const SEARCH_MEMORY: u64 = esker_events_search::MEMORY;

/// The memory that the writers of a search index take at most, in bytes: this build leaves search out.
#[cfg(not(feature = "search"))]
pub const SEARCH_MEMORY: u64 = 0;

/// Wraps a store to add full-text search. The index is in `folder`, or else in memory. With `at_once` it is opened now,
/// and otherwise by the first search. `budget` is the time limit of a query.
#[cfg(feature = "search")]
pub async fn with_search(
    store: Arc<dyn EventStore>,
    folder: Option<PathBuf>,
    budget: Duration,
    at_once: bool,
) -> Result<Arc<dyn EventStore>, StoreError> {
    let store = esker_events_search::SearchStore::new(store, folder, budget);
    if at_once {
        store.start().await?;
    }
    Ok(Arc::new(store))
}

/// Gives the store as it is, because this build leaves search out.
#[cfg(not(feature = "search"))]
pub async fn with_search(
    store: Arc<dyn EventStore>,
    _: Option<PathBuf>,
    _: Duration,
    _: bool,
) -> Result<Arc<dyn EventStore>, StoreError> {
    Ok(store)
}

/// Checks the search index in a folder, and builds it again if it is wrong and this is a repair (STORE-K06). Without search in this
/// build, there is nothing to check.
#[cfg(feature = "search")]
pub async fn check_search(
    store: &dyn EventStore,
    folder: &Path,
    repair: bool,
    report: esker_events_api::Reporter<'_>,
) -> Result<(), StoreError> {
    esker_events_search::check(store, folder, repair, report).await
}

/// Does nothing, because this build leaves search out.
#[cfg(not(feature = "search"))]
#[expect(clippy::unused_async, reason = "the signature is the same in every build")]
pub async fn check_search(
    _: &dyn EventStore,
    _: &Path,
    _: bool,
    _: esker_events_api::Reporter<'_>,
) -> Result<(), StoreError> {
    Ok(())
}

/// Builds the search index in a folder again, or goes on if that was interrupted. `report` gets the offset that was reached and the
/// last one. Returns `false` if another process keeps the index.
#[cfg(feature = "search")]
pub async fn rebuild_search(
    store: &dyn EventStore,
    folder: &Path,
    report: impl FnMut(i64, i64),
) -> Result<bool, StoreError> {
    esker_events_search::rebuild(store, folder, report).await
}

/// Fails, because this build leaves search out.
#[cfg(not(feature = "search"))]
#[expect(clippy::unused_async, reason = "the signature is the same in every build")]
pub async fn rebuild_search(
    _: &dyn EventStore,
    _: &Path,
    _: impl FnMut(i64, i64),
) -> Result<bool, StoreError> {
    Err(StoreError::Engine(
        "this build has no search support: enable the feature `search`".into(),
    ))
}

/// A short name for the store at a PostgreSQL URL, such as `esker-5e0c38a1f9b2d674`. It depends on the server, the database and
/// the schema as the URL and the `PG*` variables spell them, and not on the password or other options.
///
/// The name identifies the store's local search index, so it must stay the same across releases.
pub fn postgres_name(url: &str) -> String {
    let url = url.split_once("://").map_or(url, |(_, rest)| rest);
    // A `?` can be part of the password, so the query is searched for only after the `@` that ends the login. An `@`
    // after `listener=` belongs to the URL in that option instead.
    let host = url
        .find('@')
        .filter(|at| !url[..*at].contains("listener="))
        .unwrap_or(0);
    let (base, query) = url.split_at(url[host..].find('?').map_or(url.len(), |mark| host + mark));
    let query = query.trim_start_matches('?');
    let (login, address) = base.split_once('@').unwrap_or(("", base));
    let (server, database) = match address.split_once('/').unwrap_or((address, "")) {
        // The default database has the name of the user.
        (server, "") => (server, login.split(':').next().unwrap_or_default()),
        named => named,
    };

    let mut parts = vec![server, database];
    for option in [
        "host=",
        "hostaddr=",
        "port=",
        "dbname=",
        "user=",
        "schema=",
        "service=",
    ] {
        parts.extend(query.split('&').filter(|pair| pair.starts_with(option)));
    }

    // An environment variable counts only if the URL lacks the part that the variable supplies.
    let has_database = address.split_once('/').is_some_and(|(_, name)| !name.is_empty());
    let left_out = [
        ("PGHOST", server.is_empty()),
        ("PGHOSTADDR", server.is_empty()),
        ("PGSERVICE", server.is_empty() || !has_database),
        ("PGPORT", !server.contains(':')),
        ("PGDATABASE", !has_database),
        ("PGUSER", database.is_empty()),
    ];
    let variables = left_out.into_iter().filter(|(_, is_left_out)| *is_left_out);
    let variables: Vec<_> = variables
        .filter_map(|(name, _)| std::env::var(name).ok())
        .collect();
    parts.extend(variables.iter().map(String::as_str));

    format!(
        "esker-{:016x}",
        SipHasher13::new().hash(parts.join("/").as_bytes())
    )
}

/// Completes a store's optional indexes in the background, until it is closed. After a failure, it tries again.
pub fn build_indexes(store: Arc<dyn EventStore>) {
    tokio::spawn(async move {
        let mut backoff = esker_db_api::Backoff::new(Duration::from_secs(1), Duration::from_mins(10));
        while let Err(error) = store.build_indexes().await {
            if matches!(error, StoreError::Closed) {
                return;
            }
            tracing::warn!(%error, "cannot build an optional index; retrying");
            esker_db_api::sleep(backoff.pause()).await;
        }
    });
}
