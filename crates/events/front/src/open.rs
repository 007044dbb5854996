//! Opens a store on the engine that a URL names.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use esker_events_api::{Error as StoreError, EventStore, Options};

use crate::{
    Error, Events,
    internal::{open_postgres, postgres_name, with_search},
};

/// The settings of a store.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The rules of the store.
    pub options: Options,
    /// Answers filters with a `search`. It needs the feature `search`.
    pub search: bool,
}

impl Settings {
    /// The settings of an app: expired events are not shown, and searches are answered if the build can do that.
    pub fn client() -> Self {
        Self {
            options: Options {
                hide_expired: true,
                ..Options::default()
            },
            search: crate::HAS_SEARCH,
        }
    }

    /// The settings of a relay with this public URL: those of an app, and requests to vanish may name the URL (NIP-62).
    pub fn relay(url: impl Into<String>) -> Self {
        let mut settings = Self::client();
        settings.options.relay_url = Some(url.into());
        settings
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::client()
    }
}

/// Opens the events of an app. The store is a path or `sqlite:PATH`, which is created if it is missing, `memory:`, or
/// `postgres://user@host/database`. Call this on a tokio runtime.
pub async fn open(store: &str) -> Result<Events, Error> {
    open_with(store, Settings::client()).await
}

/// As [`open()`], with other settings.
pub async fn open_with(store: &str, settings: Settings) -> Result<Events, Error> {
    let Settings { options, search } = settings;
    let budget = options.query_budget;
    let (mut events, folder) = open_engine(store, options).await?;
    if search {
        events = with_search(events, folder, budget, false).await?;
    }
    Events::on(events)
}

async fn open_engine(store: &str, options: Options) -> Result<(Arc<dyn EventStore>, Option<PathBuf>), Error> {
    if store == "memory:" {
        let memory = esker_events_memory::MemoryStore::open(options);
        return Ok((Arc::new(memory), None));
    }
    if store.starts_with("postgres://") || store.starts_with("postgresql://") {
        let events = open_postgres(store, options, true).await?;
        return Ok((events, Some(search_folder(postgres_name(store)))));
    }
    if store.contains("://") {
        return Err(Error::Url(store.split("://").next().unwrap_or_default().into()));
    }
    let path = PathBuf::from(store.strip_prefix("sqlite:").unwrap_or(store));
    let folder = search_folder(&path);
    Ok((open_sqlite(path, options).await?, Some(folder)))
}

/// The usual folder of the search index, for the path of a store.
pub fn search_folder(store: impl AsRef<Path>) -> PathBuf {
    let mut folder = store.as_ref().as_os_str().to_owned();
    folder.push("-search");
    folder.into()
}

#[cfg(feature = "sqlite")]
async fn open_sqlite(path: PathBuf, options: Options) -> Result<Arc<dyn EventStore>, Error> {
    use esker_events_sqlite::{Settings, SqliteStore};

    // Opening may take a while, for example when an older file is brought up to date.
    let open = move || SqliteStore::open(&path, options, Settings::default());
    let opened = tokio::task::spawn_blocking(open).await;
    Ok(Arc::new(
        opened.map_err(|error| StoreError::Engine(Box::new(error)))??,
    ))
}

#[cfg(not(feature = "sqlite"))]
#[expect(clippy::unused_async, reason = "the signature is the same in every build")]
async fn open_sqlite(_: PathBuf, _: Options) -> Result<Arc<dyn EventStore>, Error> {
    let text = "this build has no SQLite support: enable the feature `sqlite`";
    Err(StoreError::Engine(text.into()).into())
}
