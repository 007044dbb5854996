//! Opens an event store on the engine that a URL names: SQLite, PostgreSQL or memory.

use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::Duration;

use esker_db_api::location::StoreLocation;
use esker_events_api::{Error as StoreError, EventStore};

use crate::{
    Error, Events, Preset,
    internal::{build_indexes, open_postgres, postgres_name, with_search},
    search_folder,
};

/// Opens the events of an app. Call this on a tokio runtime.
///
/// `store` is a path, `sqlite:PATH`, `memory:` or `postgres://user@host/database`. A missing file is created. A URL
/// takes the same options as in `esker-coord`, such as `sqlite:app.db?adopt=true`.
pub async fn open(store: &str) -> Result<Events, Error> {
    Preset::client().open(store).await
}

/// Opens the events of an app in a file, which is created if it is missing. Unlike [`open()`], this takes any path, and never
/// reads it as a URL.
pub async fn open_path(path: impl AsRef<Path>) -> Result<Events, Error> {
    Preset::client().open_path(path).await
}

impl Preset {
    /// Like [`open()`], with this preset.
    pub async fn open(self, store: &str) -> Result<Events, Error> {
        self.open_location(locate(store)?).await
    }

    /// Like [`open_path`], with this preset.
    pub async fn open_path(self, path: impl AsRef<Path>) -> Result<Events, Error> {
        // SQLite gives a special meaning to some relative paths, such as `:memory:`.
        let path = absolute(path).map_err(|error| Error::Location(error.to_string()))?;
        self.open_location(StoreLocation::Sqlite(path, String::new()))
            .await
    }

    async fn open_location(self, location: StoreLocation) -> Result<Events, Error> {
        self.check()?;
        let options = self.options.clone();
        let events: Arc<dyn EventStore> = match &location {
            // `true` creates the schema if it is missing.
            StoreLocation::Postgres(url) => open_postgres(url, options, true).await?,
            StoreLocation::Sqlite(path, url_options) => open_sqlite(path.clone(), url_options, &self).await?,
            // This is `StoreLocation::Memory`. The enum is non-exhaustive.
            _ => Arc::new(esker_events_memory::MemoryStore::open(options)),
        };
        self.complete(events, &location).await
    }

    /// Adds the indexes and search to a store that was just opened.
    pub(crate) async fn complete(
        self,
        mut events: Arc<dyn EventStore>,
        location: &StoreLocation,
    ) -> Result<Events, Error> {
        let folder = match location {
            StoreLocation::Postgres(url) => postgres_name(url).map(search_folder),
            StoreLocation::Sqlite(path, _) => Some(search_folder(path)),
            _ => None,
        };

        // Declare the optional indexes. A background task then builds the missing ones.
        events.set_indexes(self.indexes.clone()).await?;
        build_indexes(Arc::clone(&events));

        if self.has_search {
            let budget = self.options.query_budget;
            events = if self.is_small {
                with_client_search(events, folder, budget)?
            } else {
                // `false` leaves it to the first search to open the index.
                with_search(events, folder, budget, false).await?
            };
        }
        Ok(Events::new(events, self.indexes, self.options.clock))
    }
}

/// Adds search to an app's store, and starts indexing in the background. The index is in `folder`, or else in memory.
#[cfg(feature = "search")]
fn with_client_search(
    store: Arc<dyn EventStore>,
    folder: Option<PathBuf>,
    budget: Duration,
) -> Result<Arc<dyn EventStore>, StoreError> {
    Ok(esker_events_search::SearchStore::for_client(
        store, folder, budget,
    )?)
}

/// Returns the store unchanged, because this build has no search.
#[cfg(not(feature = "search"))]
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature is the same in every build"
)]
fn with_client_search(
    store: Arc<dyn EventStore>,
    _: Option<PathBuf>,
    _: Duration,
) -> Result<Arc<dyn EventStore>, StoreError> {
    Ok(store)
}

/// Parses the path or URL of a store.
pub(crate) fn locate(store: &str) -> Result<StoreLocation, Error> {
    let location = StoreLocation::of(store);
    match (store.strip_prefix("sqlite:"), store.split_once("://")) {
        // Opening the decoded path would create an empty store beside the file that the caller may mean.
        (Some(literal), _)
            if Path::new(literal).is_file()
                && !matches!(&location, Ok(StoreLocation::Sqlite(path, _)) if path == Path::new(literal)) =>
        {
            let slashes = if literal.starts_with("//") { "//" } else { "" };
            let escaped = literal.replace('%', "%25").replace('?', "%3F");
            Err(Error::Location(format!(
                "the file `{literal}` exists, but the URL `{store}` does not name it; to open that file, write \
                 `sqlite:{slashes}{escaped}`, and to open another one, give its plain path"
            )))
        }
        (None, Some((scheme, _))) if !matches!(scheme, "postgres" | "postgresql") => {
            Err(Error::Url(scheme.into()))
        }
        _ => location.map_err(Error::Location),
    }
}

/// Creates or migrates the schema of a SQLite file, and opens its store.
#[cfg(feature = "sqlite")]
async fn open_sqlite(
    path: PathBuf,
    url_options: &str,
    preset: &Preset,
) -> Result<Arc<dyn EventStore>, Error> {
    let url = url_options.to_owned();
    let open = move |options, settings| {
        esker_db_sqlite::ensure_migrated(&path, &url, &[esker_events_sqlite::SCHEMA])
            .map_err(|error| StoreError::Engine(Box::new(error)))?;
        esker_events_sqlite::SqliteStore::open(&path, options, settings)
    };
    Ok(Arc::new(on_sqlite(url_options, preset, open).await?))
}

/// Combines the preset with the URL's options, which take precedence, and passes the result to `open` on a blocking
/// thread.
#[cfg(feature = "sqlite")]
pub(crate) async fn on_sqlite<T: Send + 'static>(
    url_options: &str,
    preset: &Preset,
    open: impl FnOnce(crate::Options, esker_events_sqlite::Settings) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Error> {
    use esker_events_sqlite::Settings;

    let mut settings = if preset.is_small {
        Settings::small()
    } else {
        Settings::default()
    };
    let read_budget = settings
        .database
        .set_from_url(url_options)
        .map_err(Error::Location)?;
    let mut options = preset.options.clone();
    options.query_budget = read_budget.unwrap_or(options.query_budget);

    // Opening may take a while, for example when an older file is brought up to date.
    let opened = tokio::task::spawn_blocking(move || open(options, settings)).await;
    Ok(opened.map_err(|error| StoreError::Engine(Box::new(error)))??)
}

#[cfg(not(feature = "sqlite"))]
#[expect(clippy::unused_async, reason = "the signature is the same in every build")]
async fn open_sqlite(_: PathBuf, _: &str, _: &Preset) -> Result<Arc<dyn EventStore>, Error> {
    let text = "this build has no SQLite support: enable the feature `sqlite`";
    Err(StoreError::Engine(text.into()).into())
}
