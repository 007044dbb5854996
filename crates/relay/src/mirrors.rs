//! Mirrors: services that keep the store in sync with other relays (RELAY-29).
//!
//! Each mirror runs a [`Synchronisation`] on the leader. A *screen* decides about each event in one
//! direction: downloads pass the relay's own policies, and uploads include only what the other relay may
//! read. `history.rs` derives further mirrors from the owners' relay lists.
//!
//! A *service* is a background task of the relay, and the *leader* is the one node (process) that runs the mirrors'
//! services. A *pass* is one traversal of all events that match a mirror's filter. An event is *declined* if this
//! relay's own rules keep it from being transferred. A *room* is a NIP-29 group, and only its members may read a
//! private one. A *plugin* is an external program that accepts or refuses events.

mod deleted;
mod history;
mod panel;
mod screens;
mod upload;

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use esker_events_api::Observing;
use esker_events_sync::{
    DECLINED_AS_PRIVATE, Direction, Phase, Screen, Seen, Status, Synchronisation, dialer, document_fetcher,
};
use esker_external::Connector;
use esker_nostr::{Filter, Keys};
use esker_support::redact;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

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
    services::{Service, ServiceError, status::Health},
    settings::{Settings, is_lasting},
};

/// The advice in a mirror's status for events that this relay's own rules have declined.
const RULES_REMEDY: &str = "to copy the declined events, admit their authors with `esker allow`, \
    fetch a missing room with `esker room move-in`, or change the rule that declined them; \
    `esker sync` copies strangers' events once, without admitting their authors";
/// Contact lists change all the time, so the pass that they cause waits this many times as long as the last one took.
const REST_FACTOR: u32 = 100;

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
    fn is_closed(&self, settings: &Settings) -> bool {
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
    let service = |mirror: Mirror| service(node, tasks.of(mirror));
    let (services, handles) = mirrors.into_iter().map(service).unzip();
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
            screens: (
                screens::download(&self.node, &self.policies, &self.deleted, &mirror),
                screens::upload(&self.node, &mirror),
            ),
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

/// The saved progress of mirrors and of `esker sync`, as a `Part`: one kind of the relay's stored state, which says how
/// that state is copied to another store.
///
/// The positions are stored as named blobs. They refer to offsets in their own store's change log, so they have no
/// copier, and a mirror on the copy makes a new pass instead.
pub(crate) struct SyncPositions;

impl Part for SyncPositions {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if name.starts_with("mirror ") || name.starts_with("sync "))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        None
    }
}

/// All that a mirror needs to run.
#[derive(Clone)]
struct MirrorTask {
    mirror: Mirror,
    /// Opens the connections to the other relay.
    connector: Connector,
    /// The screens for downloads and for uploads.
    screens: (Screen, Screen),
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

/// Creates the service of one mirror, with the text and health that the console shows for it.
fn service(node: &Arc<Node>, task: MirrorTask) -> (Service, MirrorHandle) {
    let Mirror { url, direction, .. } = &task.mirror;
    let handle = MirrorHandle {
        url: redact::url(url),
        status: task.status.subscribe(),
        running: Arc::downgrade(&task.running),
    };
    let direction = match direction {
        Direction::Down => "downloads events",
        Direction::Up => "uploads events",
        Direction::Both => "downloads and uploads events",
    };

    let status = task.status.subscribe();
    let mirror = task.mirror.clone();
    let awaits_pass = Arc::clone(&task.awaits_pass);
    let node = Arc::clone(node);
    let service = Service::on_leader(format!("mirror {}", handle.url), move |node| {
        task.clone().run(node)
    });

    (
        service.restartable().health(move || {
            let status = status.borrow();
            if mirror.is_closed(&node.settings()) {
                let reason = mirror.upload().closed_reason();
                return (Health::Failing, format!("sends nothing ({reason}); {}", *status));
            }
            if awaits_pass.load(Relaxed) && status.is_up_to_date() {
                let text = format!("{direction}; a later pass fetches the events of newly followed keys");
                return (Health::Lagging, text);
            }

            // The text of a status that is not up to date already includes its own advice.
            let text = if status.is_up_to_date() && status.declined_events() > 0 {
                format!("{direction}; {}; {RULES_REMEDY}", *status)
            } else {
                format!("{direction}; {}", *status)
            };
            (health(&status), text)
        }),
        handle,
    )
}

fn health(status: &Status) -> Health {
    let delivers_nothing = status.figures.transferred() == 0 && !status.refused.is_empty();
    match status.phase {
        Phase::Interrupted(_) => Health::Failing,
        _ if status.is_shut_out || delivers_nothing => Health::Failing,
        _ if status.is_up_to_date() => Health::Working,
        _ => Health::Lagging,
    }
}

impl MirrorTask {
    /// Returns when this relay gains a private room after the mirror has declined events as private. They may belong to
    /// that room, so a new pass is due.
    async fn wait_for_private_room(&self, node: &Node) {
        // The visibility rule decides who may see which events, and `changes` signals that it may have changed.
        let rule = &node.extensions.visibility;
        let mut changes = rule.changes();
        let initial_count = rule.private_room_count();
        // `watch::Receiver::wait_for` could deadlock here: it would lock the channel and then the rooms, and a sender
        // takes those locks in the opposite order.
        while changes.changed().await.is_ok() {
            if rule.private_room_count() > initial_count
                && self.status.borrow().declined.contains_key(DECLINED_AS_PRIVATE)
            {
                return;
            }
        }
    }

    /// Returns when the mirror has caught up and declined events, and the settings may accept more than when it began.
    async fn wait_for_admission(&self, node: &Node) {
        let began = Instant::now();
        let first = node.snapshot();
        self.awaits_pass.store(false, Relaxed);

        // `self` has the sender, so waiting cannot fail.
        let mut status = self.status.subscribe();
        let _ = status.wait_for(|status| status.phase == Phase::CaughtUp).await;
        let rest_until = Instant::now() + REST_FACTOR * began.elapsed();
        let _ = status.wait_for(|status| status.declined_events() > 0).await;

        let is_changed = |settings: &Settings| {
            let history = settings.stored.history.iter().rev();
            let mut changes = history.take_while(|made| made.number > first.stored.number);
            !Arc::ptr_eq(&settings.rules, &first.rules) || changes.any(|made| !made.change.denies())
        };
        let has_new_follows = async {
            node.wait_for(|settings| !settings.has_groups_of(&first)).await;
            self.awaits_pass.store(true, Relaxed);
            sleep_until(rest_until).await;
        };
        tokio::select! {
            _ = node.wait_for(is_changed) => {}
            () = has_new_follows => {}
        }
    }

    /// Builds the synchronisation for the present settings, with the filters to give it.
    fn synchronisation(
        &self,
        node: &Arc<Node>,
        keys: Option<Keys>,
    ) -> (Synchronisation<'static>, Vec<Filter>) {
        let Mirror {
            url,
            direction,
            filters,
            ..
        } = &self.mirror;
        // Events beyond the longest retention are skipped, or each pass would fetch and refuse them.
        let horizon = node
            .settings()
            .longest_retention()
            .filter(|_| !self.mirror.asks_for_lasting_kinds());
        let clock = node.clock.clone();
        let store = node.public_view(Filter::default()).0;
        let filters = filters.iter().map(|filter| node.public_view(filter.clone()).1);

        // `without` leaves out the private kinds, unless the filter names kinds. `holding_replies` hides a
        // downloaded reply while its missing parent may belong to a private room. The other relay's information
        // document (NIP-11) tells whether that relay has rooms.
        let mut mirror = Synchronisation::with(url, store, *direction)
            .connecting_with(dialer(self.connector.clone(), url.clone()))
            .without(node.settings().fixed.private_kinds.clone())
            .screening(Arc::clone(&self.screens.0), Arc::clone(&self.screens.1))
            .holding_replies(node.hold_rule(self.mirror.includes_private))
            .fetching_document_with(document_fetcher(self.connector.clone(), url.clone()))
            .not_before(move || horizon.map(|seconds| clock.now().saturating_sub(seconds)))
            .sharing(Arc::clone(&self.ephemeral))
            .with_clock(node.clock.clone());
        mirror = match (keys, &self.mirror.identity) {
            (Some(keys), MirrorIdentity::Own(_)) => mirror.authenticating_user(keys),
            (Some(keys), _) => mirror.authenticating(keys),
            (None, _) => mirror,
        };
        if !self.mirror.keeps_withdrawn {
            mirror = mirror.fetching_withdrawals();
        }
        (mirror, filters.collect())
    }

    /// Runs the mirror, and restarts it whenever a setting that it was built from changes.
    async fn run(self, node: Arc<Node>) -> Result<(), ServiceError> {
        let url = &self.mirror.url;
        let keys = match &self.mirror.identity {
            MirrorIdentity::Relay => Some(node.signer().await?.keys().clone()),
            MirrorIdentity::Own(keys) => Some(keys.clone()),
            MirrorIdentity::Anonymous => None,
        };

        loop {
            let longest = node.settings().longest_retention();
            self.status.send_replace(Status::default());

            let rule = &node.extensions.visibility;
            let mut changes = rule.changes();

            // The visibility rule is active if the store may have events that not everybody sees. `public_view` then
            // hides those from the mirror.
            let hides_events = rule.is_active(&node.settings());
            let is_closed = self.mirror.is_closed(&node.settings());
            if is_closed {
                let reason = self.mirror.upload().closed_reason();
                tracing::warn!("nothing is sent to {}: {reason}", redact::url(url));
            }

            // When these settings change, a new pass fetches the private events that were declined.
            let privacy = |settings: &Settings| (settings.rules.has_rooms, settings.limits_readers());
            let initial_privacy = privacy(&node.settings());

            let (mirror, filters) = self.synchronisation(&node, keys.clone());
            let mut mirror = mirror.reporting_to(self.status.clone());

            let is_outdated = |settings: &Settings| {
                settings.longest_retention() != longest
                    || rule.is_active(settings) != hides_events
                    || self.mirror.is_closed(settings) != is_closed
            };

            // The mirror never ends by itself. Each other branch drops it, and the loop builds a new one.
            tokio::select! {
                // The commit that makes the rule active must end the mirror before it sends that commit's events.
                biased;
                _ = node.wait_for(is_outdated) => {}
                _ = node.wait_for(|settings| privacy(settings) != initial_privacy) => {}
                () = self.wait_for_private_room(&node) => {}
                () = self.wait_for_admission(&node) => {}
                // The rule can also become active without a change of the settings.
                _ = changes.wait_for(|()| rule.is_active(&node.settings())), if !hides_events => {}
                never = Box::pin(mirror.follow(filters)) => match never {},
            }
        }
    }
}
