//! A Nostr event store for apps.
//!
//! [`open_path`] takes a path and creates the file if needed. The store enforces all the rules of the protocol: newer
//! versions replace older ones, deletion requests remove events, and expired events disappear. Several processes
//! can use the store at the same time.
//!
//! ```
//! use esker_events::{EventFields, Filter, Keys, NO_TAGS, Outcome, Update};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), esker_events::Error> {
//! # let folder = tempfile::tempdir().unwrap();
//! # let path = folder.path().join("notes.db");
//! let events = esker_events::open_path(path).await?; // `open` also takes "memory:" or "postgres://…".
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
//! // A list that stays up to date: `next` says which rows have changed. See also `into_stream`.
//! let newest = Filter::default().kinds([1]).limit(20);
//! let mut notes = events.live([newest]).await?;
//! events.insert(ada.sign(1, 1_700_000_060, NO_TAGS, "how are you?")).await?;
//! assert_eq!(notes.next().await?, [Update::Inserted(0)]);
//! assert_eq!(notes.events()[0].content(), "how are you?");
//!
//! // Several events that belong together are stored together, or not at all.
//! let profile = ada.sign(0, 1_700_000_120, NO_TAGS, r#"{"name":"ada"}"#);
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
//! # Sync with a relay
//!
//! Use [`Events::client_mirror`], once for each relay. It needs the feature `sync`. The mirror downloads your feeds and
//! uploads your user's events in the background. Your app reads and writes only the local store, so it works the same
//! offline.
//!
//! ```no_run
//! # #[cfg(feature = "sync")]
//! # async fn example(events: esker_events::Events, user: esker_events::Keys) -> Result<(), esker_events::Error> {
//! use std::time::Duration;
//! use esker_events::{Delivery, EventFields, Filter, NO_TAGS};
//!
//! // Keep the handle, because dropping it stops the mirror.
//! let mirror = events
//!     .client_mirror("wss://relay.example")
//!     .download([Filter::default().kinds([1]).tag('t', ["geology"])])
//!     // Name authors and kinds, because the mirror publishes every stored event that matches.
//!     .upload([Filter::default().authors([user.public()]).kinds([0, 1, 3, 5])])
//!     .try_start()?;
//!
//! // To publish an event, insert it. Waiting for the relay's answer is optional.
//! let note = user.sign(1, 1_700_000_000, NO_TAGS, "hello");
//! events.insert(note.clone()).await?;
//! let results = mirror.wait_for_delivery([note.id()], Duration::from_secs(10)).await;
//! if results == [Delivery::Accepted] {
//!     println!("Sent");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The other calls suit special cases:
//!
//! | you need | use |
//! |---|---|
//! | one transfer that ends, such as fetching a profile | [`Events::sync`] |
//! | such a transfer with options, such as authentication or a proxy | [`Events::synchronisation`] |
//! | a backup that compares everything after each interruption | [`Events::mirror`] |
//! | such a backup with options | [`Events::mirror_with`] |
//!
//! # Features
//!
//! - `sqlite` (default): keeps the store in a file.
//! - `postgres`, plus `tls` for encrypted connections: lets several machines share a store.
//! - `search`: full-text search for filters with a `search` field (NIP-50). It takes minutes to compile.
//! - `serde`: `Serialize` and `Deserialize` for events, filters, ids and public keys, and `Deserialize` for
//!   [`Keys`].
//! - `coord`: `Events::begin` commits events together with jobs, stream events and your own state.
//! - `sync`: [sync with a relay](#sync-with-a-relay).
//!
//! Asking for a feature that was not compiled in is reported at run time, so your program needs no conditional
//! compilation of its own.
// Without the feature, these methods do not exist, so their links lead to the list of features.
#![cfg_attr(
    not(feature = "sync"),
    doc = "",
    doc = " [`Events::client_mirror`]: #features",
    doc = " [`Events::sync`]: #features",
    doc = " [`Events::synchronisation`]: #features",
    doc = " [`Events::mirror`]: #features",
    doc = " [`Events::mirror_with`]: #features"
)]

pub mod api;
mod events;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "sync")]
mod mirror;
mod open;
mod preset;
mod search_folder;
#[cfg(feature = "coord")]
mod turn;
mod verify;
#[cfg(feature = "coord")]
mod write_turn;

pub use bytes::Bytes;
pub use esker_events_api::{EventStore, Indexes, Options, Outcome, Refused, Rejection};
#[cfg(feature = "sync")]
pub use esker_events_sync::{
    ClientMirror, ClientMirrorBuilder, Delivery, Direction, Figures, Phase, Status, Synchronisation, Tally,
};
pub use esker_live::{FilterIndex, Lagged, LiveQuery, LiveResults, Subscriber, Update};
pub use esker_nostr::{
    Event, EventError, EventFields, EventId, Filter, FilterError, Keys, PublicKey, Reader, SortedList, Tag,
    TagCondition,
};
pub use events::{Error, Events};
#[cfg(feature = "sync")]
pub use mirror::Mirror;
pub use open::{open, open_path};
pub use preset::Preset;
pub use search_folder::search_folder;
#[cfg(feature = "coord")]
pub use {
    esker_coord as coord,
    turn::{Turn, TurnError},
    write_turn::open_with_coordination,
};

/// The types in the methods of [`Synchronisation`].
#[cfg(feature = "sync")]
pub mod sync {
    pub use esker_events_sync::{Connection, Error, Gate, Progress, Screen, Seen};
}

/// Keys and ids in the forms that users see: `npub1…`, `nsec1…` and `note1…` (NIP-19).
///
/// [`str::parse`] reads these forms into a [`PublicKey`], [`Keys`] or an [`EventId`].
/// [`Keys`] can be neither displayed nor serialised:
///
/// ```compile_fail,E0277
/// println!("{}", esker_events::Keys::generate());
/// ```
///
/// ```compile_fail,E0277
/// serde_json::to_string(&esker_events::Keys::generate());
/// ```
pub mod nip19 {
    pub use esker_nostr::nip19::{ParseError, note, npub, secret_key};
}

/// An empty list of tags, for [`Keys::sign`].
pub const NO_TAGS: &[Vec<&str>] = &[];

/// True if this build can search.
pub const HAS_SEARCH: bool = cfg!(feature = "search");

/// The examples of the crate's page.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// The examples of the guide.
#[cfg(all(doctest, feature = "search", feature = "serde", feature = "sync"))]
#[doc = include_str!("../../../../docs/event-store/library.md")]
struct Guide;

/// The examples of the guide to sync.
#[cfg(all(doctest, feature = "sync"))]
#[doc = include_str!("../../../../docs/event-store/sync.md")]
struct SyncGuide;
