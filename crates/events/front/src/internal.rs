//! Parts of opening a store that the program `esker` shares with this crate. They may change in any release.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{Error as StoreError, EventStore, Options};

pub use crate::search_folder::postgres_name;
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
