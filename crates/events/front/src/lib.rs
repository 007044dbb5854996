//! A Nostr event store for apps.
//!
//! [`open()`] takes a path and creates the file if needed. The store enforces all the rules of the protocol: newer
//! versions replace older ones, deletion requests remove events, and expired events disappear. Several processes
//! can use the store at the same time.
//!
//! ```
//! use esker_events::{EventFields, Filter, Keys, Outcome, Update};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), esker_events::Error> {
//! # let folder = tempfile::tempdir().unwrap();
//! # let path = folder.path().join("notes.db");
//! # let path = path.to_str().unwrap();
//! let events = esker_events::open(path).await?; // "notes.db", "memory:" or "postgres://…"
//!
//! // Signatures are checked. The outcome says whether the event was stored.
//! let ada = Keys::from_secret([7; 32]).expect("a valid key");
//! // The kind (1 is a note), the time in Unix seconds, the tags and the content.
//! let hello = ada.sign(1, 1_700_000_000, &[vec!["t", "nostr"]], "hello");
//! assert_eq!(events.insert(hello.clone()).await?, Outcome::Stored);
//!
//! // Queries are filters, as in the protocol.
//! let tagged = Filter::default().kinds([1]).tag('t', ["nostr"]).limit(20);
//! assert_eq!(events.query([tagged]).await?, [hello]);
//!
//! // A list that stays up to date: draw `notes.events()`, and draw it again after each update.
//! let newest = Filter::default().kinds([1]).limit(20);
//! let mut notes = events.live([newest]).await?;
//! events.insert(ada.sign(1, 1_700_000_060, &[] as &[Vec<&str>], "how are you?")).await?;
//! assert_eq!(notes.next().await?, [Update::Inserted(0)]);
//! assert_eq!(notes.events()[0].content(), "how are you?");
//!
//! // Several events that belong together are stored together, or not at all.
//! let profile = ada.sign(0, 1_700_000_120, &[] as &[Vec<&str>], r#"{"name":"ada"}"#);
//! let relays = ada.sign(10_002, 1_700_000_120, &[vec!["r", "wss://relay.example"]], "");
//! events.insert_together([profile, relays]).await?;
//! assert_eq!(events.count([Filter::default().authors([ada.public()])]).await?, 4);
//!
//! // `delete` removes events from this store only. To tell relays too, sign an event of kind 5 with the tag ["e", id].
//! let id = notes.events()[0].id(); // From the trait `EventFields`. `EventId::from_hex` reads one.
//! events.delete([Filter::default().ids([id])]).await?;
//! notes.next().await?;
//! assert_eq!(notes.events().len(), 1);
//! # events.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! - `sqlite` (default): keeps the store in a file.
//! - `postgres`, plus `tls` for encrypted connections: lets several machines share a store.
//! - `search`: full-text search for filters with a `search` field (NIP-50). It takes minutes to compile.
//! - `sync`: `Events::sync` compares the store with a relay, and transfers the events that only one side has
//!   (NIP-77).
//!
//! Asking for a feature that was not compiled in is reported at run time, so your program needs no conditional
//! compilation of its own.

mod events;
mod open;

pub use esker_events_api as api;
pub use esker_events_api::{EventStore, Options, Outcome, Refused, Rejection};
#[cfg(feature = "sync")]
pub use esker_events_sync::{Direction, Figures};
pub use esker_live::{LiveQuery, Update};
pub use esker_nostr::{Event, EventFields, EventId, Filter, Keys, PublicKey};
pub use events::{Error, Events};
pub use open::{Settings, open, open_with, postgres_name, search_folder};

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use esker_events_api::Error as StoreError;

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

/// True if this build can search.
pub const HAS_SEARCH: bool = cfg!(feature = "search");

/// The memory that the writers of a search index take at most, in bytes.
#[cfg(feature = "search")]
pub const SEARCH_MEMORY: u64 = esker_events_search::MEMORY;

/// The memory that the writers of a search index take at most, in bytes: this build leaves search out.
#[cfg(not(feature = "search"))]
pub const SEARCH_MEMORY: u64 = 0;

/// Adds search to a store, if this build can search. The index is in this folder, or in memory. It is opened at once, or by the
/// first search. A query may work for as long as its `budget`.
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

/// The examples of the crate's page.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
