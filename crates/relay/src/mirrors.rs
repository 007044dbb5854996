//! Mirrors: services that keep the store in sync with other relays (RELAY-29).
//!
//! A [`Mirror`] is the configuration of one other relay. [`services`] turns each into a [`MirrorTask`], which syncs on the
//! leader (`task.rs`), and a [`MirrorHandle`], through which every node reports on it (`panel.rs`).
//!
//! Each direction has a *screen*: a test that an event must pass to be transferred (`screens.rs`). Downloads pass the
//! relay's own policies, and uploads include only what the other relay may read. An event that fails is *declined*.
//! `history.rs` derives further mirrors from the owners' relay lists.

mod deleted;
mod history;
mod panel;
mod screens;
mod service;
mod task;
mod upload;

use std::sync::{Arc, Weak, atomic::AtomicBool};

use esker_events_api::Observing;
use esker_events_sync::{Direction, Screen, Seen, Status};
use esker_external::Connector;
use esker_nostr::{Filter, Keys};
use tokio::sync::watch;

use self::deleted::DeletedCache;
pub use self::{
    deleted::DeletedEvents,
    history::{HistoryReport, RelayReport, RelayState},
    upload::{DECLINED_AS_PERSONAL, Upload},
};
pub(crate) use self::{
    history::{fetch_history, history_service},
    panel::MirrorPanel,
};
use crate::{
    node::{Copier, Item, Node, Part},
    policy::{Plugin, Policies},
    services::Service,
    settings::{Settings, is_lasting},
};

/// Another relay that is kept in sync with this one, for [`Builder::mirror`](crate::Builder::mirror).
#[derive(Debug, Clone)]
#[must_use]
pub struct Mirror {
    url: String,
    direction: Direction,
    filters: Vec<Filter>,
    plugin_down: Option<Arc<Plugin>>,
    plugin_up: Option<Arc<Plugin>>,
    identity: MirrorIdentity,
    /// True if the other relay counts as a member, and so gets events that only members may read.
    is_member: bool,
    /// True if the other relay's private events are stored even where more people can read them.
    includes_private: bool,
    keeps_withdrawn: bool,
}

/// The key that a mirror authenticates with (NIP-42).
#[derive(Debug, Clone)]
enum MirrorIdentity {
    /// The relay's own key.
    Relay,
    /// A key that was configured for this mirror.
    Own(Keys),
    Anonymous,
}

impl Mirror {
    /// Mirrors the events that match the filter. Events of private kinds are sent only if the filter names their kinds.
    ///
    /// The mirror authenticates with the relay's own key when the other relay sends a challenge (NIP-42).
    pub fn new(url: impl Into<String>, direction: Direction, filter: Filter) -> Self {
        Self {
            url: url.into(),
            direction,
            filters: vec![filter],
            plugin_down: None,
            plugin_up: None,
            identity: MirrorIdentity::Relay,
            is_member: false,
            includes_private: false,
            keeps_withdrawn: false,
        }
    }

    /// Lets a plugin accept or refuse the events from the other relay.
    pub fn plugin_down(self, plugin: Arc<Plugin>) -> Self {
        Self {
            plugin_down: Some(plugin),
            ..self
        }
    }

    /// Lets a plugin accept or refuse the events for the other relay.
    pub fn plugin_up(self, plugin: Arc<Plugin>) -> Self {
        Self {
            plugin_up: Some(plugin),
            ..self
        }
    }

    /// Authenticates with these keys instead, for example to reach a user's inbox.
    pub fn authenticating(self, keys: Keys) -> Self {
        Self {
            identity: MirrorIdentity::Own(keys),
            ..self
        }
    }

    /// Treats the other relay as a member, so that it gets events although only members may read this relay. The events
    /// of private rooms are still not sent.
    pub fn for_member(self) -> Self {
        Self {
            is_member: true,
            ..self
        }
    }

    /// Stores what the other relay hides from strangers, even if more people can read it on this relay.
    pub fn including_private(self) -> Self {
        Self {
            includes_private: true,
            ..self
        }
    }

    /// Fetches deletion requests and requests to vanish only if they match the filter, as an archive may want.
    pub fn keeping_withdrawn(self) -> Self {
        Self {
            keeps_withdrawn: true,
            ..self
        }
    }

    /// Never authenticates.
    pub fn anonymous(self) -> Self {
        Self {
            identity: MirrorIdentity::Anonymous,
            ..self
        }
    }

    /// Returns `true` if the mirror should upload events, but the other relay may not read them.
    fn is_upload_closed(&self, settings: &Settings) -> bool {
        self.direction != Direction::Down && !self.is_member && Upload::is_closed(settings)
    }

    /// True if a filter is meant for profiles, lists or wallets too, which outlast a retention rule for all events.
    fn asks_for_lasting_kinds(&self) -> bool {
        self.filters.iter().any(|filter| match &filter.kinds {
            Some(kinds) => kinds.iter().copied().any(is_lasting),
            None => filter.authors.is_some(),
        })
    }

    fn upload(&self) -> Upload {
        Upload {
            filters: self.filters.clone(),
            is_for_member: self.is_member,
            remedy: "set `for_member = true` for the mirror",
        }
    }
}

/// Gives the metrics and the health report access to a mirror's status.
struct MirrorHandle {
    /// The other relay's URL, without any secret in it.
    url: String,
    status: watch::Receiver<Status>,
    /// Points to `MirrorTask::running`.
    running: Weak<()>,
}

impl MirrorHandle {
    fn service_name(&self) -> String {
        format!("mirror {}", self.url)
    }

    /// Returns the status, or `None` while another node runs the mirror.
    fn status(&self) -> Option<Status> {
        // The service holds one reference, and its task holds another while it runs on this node.
        (self.running.strong_count() > 1).then(|| self.status.borrow().clone())
    }
}

/// Creates the services of these mirrors, and the panel that reports on them.
///
/// No store keeps ephemeral events, so two relays that mirror each other would send them back and forth forever, unless
/// the mirrors remember them. Call this before anything else observes the store, so that the mirrors record an
/// ephemeral event as seen before any other observer passes it on.
pub(crate) fn services(
    node: &Arc<Node>,
    policies: &Arc<Policies>,
    mirrors: Vec<Mirror>,
    connector: &Connector,
) -> (Vec<Service>, MirrorPanel) {
    if mirrors.is_empty() {
        return (Vec::new(), MirrorPanel(Vec::new()));
    }

    let tasks = MirrorTasks::new(node, policies, connector);
    let service_of = |mirror: Mirror| service::create(node, tasks.of(mirror));
    let (services, handles) = mirrors.into_iter().map(service_of).unzip();
    (services, MirrorPanel(handles))
}

/// Creates the tasks of mirrors, and holds what they share.
struct MirrorTasks {
    node: Arc<Node>,
    policies: Arc<Policies>,
    connector: Connector,
    ephemeral: Arc<Seen>,
    deleted: Arc<DeletedCache>,
    observing: Arc<Observing>,
}

impl MirrorTasks {
    fn new(node: &Arc<Node>, policies: &Arc<Policies>, connector: &Connector) -> Self {
        let ephemeral = Arc::new(Seen::default());
        let seen = Arc::clone(&ephemeral);
        let deleted = Arc::new(DeletedCache::default());
        let cache = Arc::clone(&deleted);
        let observing = Arc::new(Observing::new(&node.store, move |changes| {
            seen.add_ephemeral(changes);
            cache.observe(changes);
        }));
        Self {
            node: Arc::clone(node),
            policies: Arc::clone(policies),
            connector: connector.clone(),
            ephemeral,
            deleted,
            observing,
        }
    }

    fn of(&self, mirror: Mirror) -> MirrorTask {
        MirrorTask {
            download_screen: screens::download(&self.node, &self.policies, &self.deleted, &mirror),
            upload_screen: screens::upload(&self.node, &mirror),
            mirror,
            connector: self.connector.clone(),
            ephemeral: Arc::clone(&self.ephemeral),
            status: watch::Sender::default(),
            _observing: Arc::clone(&self.observing),
            running: Arc::default(),
            awaits_pass: Arc::default(),
        }
    }
}

/// The saved progress of mirrors and of `esker sync`. The positions refer to offsets in their own store's change log,
/// so they are not copied, and a mirror on the copy makes a new pass instead.
pub(crate) struct SyncPositions;

impl Part for SyncPositions {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if name.starts_with("mirror ") || name.starts_with("sync "))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        None
    }
}

/// All that one mirror needs to run. Its service clones it for each start.
#[derive(Clone)]
struct MirrorTask {
    mirror: Mirror,
    connector: Connector,
    download_screen: Screen,
    upload_screen: Screen,
    /// The ephemeral events that this relay has seen, shared by all mirrors.
    ephemeral: Arc<Seen>,
    status: watch::Sender<Status>,
    /// Keeps the observer registered that fills `ephemeral`.
    _observing: Arc<Observing>,
    /// Its reference count tells the [`MirrorHandle`] whether the mirror runs on this node.
    running: Arc<()>,
    /// True while a pass is due for the declined events, which the settings may accept by now.
    awaits_pass: Arc<AtomicBool>,
}
