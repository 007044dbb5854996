//! One node of a relay: its stores, and the settings that it follows.
//!
//! Each node has an immutable snapshot of the [`Settings`]. It builds the next snapshot aside and swaps it in whole, so
//! a decision never sees half of a change.
//!
//! - `settings_stream.rs` follows the operators' changes, and `changes.rs` checks and stores new ones.
//! - `extensions.rs` has the traits through which the core calls optional features, and `visibility.rs` what a reader
//!   sees.
//! - `transfer.rs` and `restore.rs` have what those features need for a copy and a restore, and `quarantine.rs` tells
//!   them about events that come back.

mod arrivals;
mod changes;
mod draft;
mod extensions;
mod files;
mod groups;
pub(crate) mod journal;
mod membership;
pub(crate) mod network;
mod quarantine;
mod repeats;
mod restore;
mod settings_stream;
mod tokens;
mod transfer;
mod vanishing;
mod versions;
mod visibility;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use arc_swap::{ArcSwap, Guard};
use esker_coord_runtime::{Store, Stream};
use esker_events::{Turn, TurnError};
use esker_events_api::{Clock, EventStore, Refused, versions::VersionRule};
use esker_nostr::{Event, PublicKey};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::{OnceCell, watch};

pub(crate) use self::{
    arrivals::{Arrival, Arrivals, REMEMBERED},
    changes::CHANGES_PER_ACTION,
    draft::SettingsDraft,
    extensions::{Copier, Extensions, Part, PartFuture},
    files::FileFacts,
    groups::ContactLists,
    membership::{Membership, SettingsDiff},
    quarantine::DamagedEvent,
    restore::Restore,
    transfer::Transfer,
    vanishing::{Vanished, ends_membership},
    visibility::{AdmissionError, Viewer, Visibility, VisibilityRule},
};
pub use self::{
    changes::ChangeError,
    extensions::{Item, Problem},
    restore::{Carried, Holder, LaterGrants},
    versions::Version,
};
use self::{settings_stream::StreamPosition, tokens::UsedTokens};
use crate::{
    counters::Counters,
    error::Error,
    identity::{RELAY_KEY, Signer, stored_keys},
    settings::{Settings, StoredSettings},
};

/// The name of the stream that records all changes to the relay's settings.
pub const SETTINGS_STREAM: &str = "relay.settings";

/// One running node of a relay, as its [services](crate::Service) and [routes](crate::Builder::routes) see it.
pub struct Node {
    pub(crate) store: Arc<dyn EventStore>,
    /// The store for jobs, streams, locks, schedules and secrets.
    pub(crate) coordination: Store,
    pub(crate) clock: Clock,
    pub(crate) counters: Arc<Counters>,
    pub(crate) extensions: Extensions,
    /// The latest stored events, in which the console looks for spam.
    pub(crate) arrivals: Arc<Arrivals>,
    settings: Arc<ArcSwap<Settings>>,
    /// Decides by the current settings which replaced events the quarantine keeps. The store applies it only for as
    /// long as this reference exists.
    _version_rule: Arc<VersionRule>,
    /// Locked while the next snapshot is built. It notifies its receivers once that snapshot is in place.
    swap_lock: Mutex<watch::Sender<()>>,
    /// Each change that an operator makes is an event of this stream, which every node reads from its beginning.
    pub(crate) stream: Stream,
    /// How far this node has read `stream`. Locked while it reads.
    stream_position: tokio::sync::Mutex<StreamPosition>,
    /// Locked while events come back from the quarantine.
    restore_lock: tokio::sync::Mutex<()>,
    /// Locked while contact lists are read, so that an older result cannot replace a newer one.
    contact_lists_lock: tokio::sync::Mutex<()>,
    /// The single-use tokens, such as sign-in links, that have been used.
    tokens: Mutex<UsedTokens>,
    /// Signs with the relay's own key, which is loaded on first use.
    signer: OnceCell<Signer>,
    /// The last result of [`Self::refresh_is_full`].
    was_full: AtomicBool,
}

impl Node {
    pub(crate) fn new(
        store: Arc<dyn EventStore>,
        coordination: Store,
        clock: Clock,
        mut settings: Settings,
        extensions: Extensions,
    ) -> Arc<Self> {
        settings.stored = Arc::new(StoredSettings::new(extensions.membership.annex()));
        let settings = Arc::new(ArcSwap::from_pointee(settings));

        let current = Arc::clone(&settings);
        let version_rule: Arc<VersionRule> = Arc::new(move |old| current.load().keeps_version(old));
        if let Some(quarantine) = store.quarantine() {
            quarantine.keep_versions(&version_rule);
        }

        Arc::new(Self {
            store,
            stream: coordination.stream(SETTINGS_STREAM).expect("the name is valid"),
            coordination,
            clock,
            counters: Arc::default(),
            extensions,
            arrivals: Arc::default(),
            settings,
            _version_rule: version_rule,
            swap_lock: Mutex::default(),
            stream_position: tokio::sync::Mutex::default(),
            restore_lock: tokio::sync::Mutex::default(),
            contact_lists_lock: tokio::sync::Mutex::default(),
            tokens: Mutex::default(),
            signer: OnceCell::new(),
            was_full: AtomicBool::new(false),
        })
    }

    /// Returns the event store. An event that is inserted into it reaches subscribers, and bypasses the write policy.
    pub fn store(&self) -> &Arc<dyn EventStore> {
        &self.store
    }

    /// Returns the store for jobs, streams, locks and schedules.
    pub fn coordination(&self) -> &Store {
        &self.coordination
    }

    /// Returns the signer with the relay's own key, which the information document lists as `self` (RELAY-14).
    pub async fn signer(&self) -> Result<&Signer, Error> {
        Ok(self.own_signer().await?)
    }

    /// Begins a write turn, in which events, the caller's own state and jobs commit together (STORE-T01). Its events
    /// bypass the write policy and the relay's handlers.
    ///
    /// Both stores must be on one database handle, as `esker_events::open_with_coordination` opens them.
    pub async fn begin(&self) -> Result<Turn<'_>, TurnError> {
        // Load the key first. Creating it is a separate write, which would have to wait for the turn.
        self.own_signer().await?;
        Turn::begin(&*self.store, &self.coordination).await
    }

    /// As [`begin`](Self::begin), for the relay's own code. If this node stops responding during the turn, the other
    /// nodes can soon write again (DB-39).
    pub(crate) async fn begin_short(&self) -> Result<Turn<'_>, TurnError> {
        self.own_signer().await?;
        Turn::begin_short(&*self.store, &self.coordination).await
    }

    /// Returns the relay's signer. The first call loads its key, or creates it.
    pub(crate) async fn own_signer(&self) -> Result<&Signer, esker_coord_runtime::Error> {
        let load = async || {
            let signer = Signer::load(&self.coordination, RELAY_KEY, self.clock.clone()).await?;
            self.set_own_key(signer.public_key());
            Ok(signer)
        };
        self.signer.get_or_try_init(load).await
    }

    /// Loads the relay's state without creating its key.
    pub(crate) async fn load_read_only(&self) -> Result<(), Error> {
        self.read_own_key().await?;
        self.refresh().await
    }

    /// Loads the relay's public key, but does not create one if the store has none.
    async fn read_own_key(&self) -> Result<(), esker_coord_runtime::Error> {
        if let Some(keys) = stored_keys(&self.coordination).await? {
            self.set_own_key(keys.public());
        }
        Ok(())
    }

    /// Adds the relay's public key to the settings, unless they have one.
    fn set_own_key(&self, key: PublicKey) {
        self.swap_settings(|settings| settings.own_key.replace(key).is_none());
    }

    /// Catches up with everything that any node has stored so far: changes of the settings and the rooms, and contact
    /// lists. A running node does this by itself within moments.
    pub async fn refresh(&self) -> Result<(), Error> {
        for part in &self.extensions.parts {
            part.load(self).await?;
        }
        Ok(())
    }

    /// Reads a named JSON value that the event store keeps beside its events. One that cannot be parsed counts as missing.
    pub(crate) async fn blob<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, esker_events_api::Error> {
        let blob = self.store.log().state_of(name.to_owned()).await?;
        Ok(blob.and_then(|blob| serde_json::from_slice(&blob).ok()))
    }

    /// Saves a named JSON value, which `blob` reads.
    pub(crate) async fn save_blob(
        &self,
        name: &str,
        value: &impl Serialize,
    ) -> Result<(), esker_events_api::Error> {
        let blob = serde_json::to_vec(value).expect("the relay's state is JSON");
        self.store.log().save_state(name.to_owned(), Some(blob)).await
    }

    /// Returns `true` if the store has no space for new events, and remembers the result for `was_full`.
    pub(crate) async fn refresh_is_full(&self) -> bool {
        let is_full = matches!(
            self.store.check_writable().await,
            Err(esker_events_api::Error::DiskFull)
        );
        self.was_full.store(is_full, Relaxed);
        is_full
    }

    /// The last result of [`Self::refresh_is_full`], for use within a write turn, where asking the store again could
    /// wait for that same turn.
    pub(crate) fn was_full(&self) -> bool {
        self.was_full.load(Relaxed)
    }

    /// The settings now, for one quick decision.
    pub(crate) fn settings(&self) -> Guard<Arc<Settings>> {
        self.settings.load()
    }

    /// The settings now, to keep across an await.
    pub(crate) fn snapshot(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    /// A receiver that learns of each later snapshot.
    pub(crate) fn swaps(&self) -> watch::Receiver<()> {
        self.swap_lock.lock().subscribe()
    }

    /// Returns the first snapshot that passes a test.
    pub(crate) async fn wait_for(&self, test: impl Fn(&Settings) -> bool) -> Arc<Settings> {
        let mut swaps = self.swaps();
        loop {
            let settings = self.snapshot();
            if test(&settings) {
                return settings;
            }
            drop(settings);
            // This cannot fail, because `self` owns the sender.
            let _ = swaps.changed().await;
        }
    }

    /// Builds the next snapshot aside, and swaps it in if `build` returns `true` for a change. Returns what `build` returned.
    pub(crate) fn swap_settings(&self, build: impl FnOnce(&mut Settings) -> bool) -> bool {
        let swapped = self.swap_lock.lock();
        let mut next = Settings::clone(&self.settings.load());
        let differs = build(&mut next);
        if differs {
            self.settings.store(Arc::new(next));
            swapped.send_replace(());
        }
        differs
    }
}

/// Inserts events that the relay has signed. None of them may be refused.
pub(crate) async fn insert_own(turn: &mut Turn<'_>, events: Vec<Arc<Event>>) -> Result<(), TurnError> {
    let refused = Refused::check(&turn.insert_verified(events).await?);
    refused.map_err(|refused| esker_events_api::Error::Engine(Box::new(refused)).into())
}
