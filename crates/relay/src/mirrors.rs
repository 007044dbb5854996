//! Mirrors: services that keep the store in sync with other relays (RELAY-29).
//!
//! Each mirror runs a [`Synchronisation`] on the leader. A *screen* decides about each event in one
//! direction: downloads pass the relay's own policies, and uploads include only what the other relay may
//! read.
//!
//! A *service* is a background task of the relay, and the *leader* is the one node (process) that runs the mirrors'
//! services. A *pass* is one traversal of all events that match a mirror's filter. An event is *declined* if this
//! relay's own rules keep it from being transferred. A *room* is a NIP-29 group, and only its members may read a
//! private one. A *plugin* is an external program that accepts or refuses events.

mod panel;

use std::sync::{Arc, Weak};

use esker_events_api::Observing;
use esker_events_sync::{
    DECLINED_AS_PRIVATE, Direction, Phase, Screen, Seen, Status, Synchronisation, dialer, document_fetcher,
};
use esker_external::Connector;
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_support::redact;
use tokio::sync::watch;

pub(crate) use self::panel::MirrorPanel;
use crate::{
    node::{Copier, Item, Node, Part},
    policy::{Plugin, Policies, Source, Verdict},
    reason::PrefixedReason,
    services::{Service, ServiceError, status::Health},
    settings::Settings,
};

/// The advice in a mirror's status for events that this relay's own rules have declined.
const RULES_REMEDY: &str = "to copy the declined events, admit their authors with `esker allow`, \
    fetch a missing room with `esker room move-in`, or change the rule that declined them, and restart the relay; \
    `esker sync` copies strangers' events once, without admitting their authors";
/// The reason why a mirror uploads nothing from a relay that only its members may read.
const MEMBERS_ONLY: &str =
    "only members may read this relay; to send its events anyway, set `for_member = true` for the mirror";

/// Another relay that is kept in sync with this one, for [`Builder::mirror`](crate::Builder::mirror).
#[derive(Debug, Clone)]
#[must_use]
pub struct Mirror {
    url: String,
    direction: Direction,
    filter: Filter,
    plugin_down: Option<Arc<Plugin>>,
    plugin_up: Option<Arc<Plugin>>,
    identity: MirrorIdentity,
    /// True if the other relay counts as a member, and so gets events that only members may read.
    is_member: bool,
    /// True if events of the other relay's private rooms are stored even where anybody can read them.
    includes_private: bool,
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
            filter,
            plugin_down: None,
            plugin_up: None,
            identity: MirrorIdentity::Relay,
            is_member: false,
            includes_private: false,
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

    /// Stores the events of the other relay's private rooms, even if anybody can read them on this relay.
    pub fn including_private(self) -> Self {
        Self {
            includes_private: true,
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
        self.direction != Direction::Down && !self.is_member && settings.limits_readers()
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

    let ephemeral = Arc::new(Seen::default());
    let seen = Arc::clone(&ephemeral);
    let observing = Arc::new(Observing::new(&node.store, move |changes| {
        seen.add_ephemeral(changes);
    }));

    let service = |mirror: Mirror| {
        service(
            node,
            MirrorTask {
                screens: (
                    download_screen(node, policies, &mirror),
                    upload_screen(node, &mirror),
                ),
                mirror,
                connector: connector.clone(),
                ephemeral: Arc::clone(&ephemeral),
                status: watch::Sender::default(),
                _observing: Arc::clone(&observing),
                running: Arc::default(),
            },
        )
    };
    let (services, handles) = mirrors.into_iter().map(service).unzip();
    (services, MirrorPanel(handles))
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
    let node = Arc::clone(node);
    let service = Service::on_leader(format!("mirror {}", handle.url), move |node| {
        task.clone().run(node)
    });

    (
        service.health(move || {
            let status = status.borrow();
            if mirror.is_closed(&node.settings()) {
                let reason = PrefixedReason::restricted(MEMBERS_ONLY);
                return (Health::Failing, format!("sends nothing ({reason}); {}", *status));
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
    match status.phase {
        Phase::Interrupted(_) => Health::Failing,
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

    /// Runs the mirror, and restarts it whenever a setting that it was built from changes.
    async fn run(self, node: Arc<Node>) -> Result<(), ServiceError> {
        let Mirror {
            url,
            direction,
            filter,
            ..
        } = &self.mirror;
        let keys = match &self.mirror.identity {
            MirrorIdentity::Relay => Some(node.signer().await?.keys().clone()),
            MirrorIdentity::Own(keys) => Some(keys.clone()),
            MirrorIdentity::Anonymous => None,
        };

        loop {
            // Events beyond the longest retention are skipped, or each pass would fetch and refuse them.
            let longest = node.settings().longest_retention();
            let clock = node.clock.clone();
            self.status.send_replace(Status::default());

            let rule = &node.extensions.visibility;
            let mut changes = rule.changes();

            // The visibility rule is active if the store may have events that not everybody sees. `public_view` then
            // hides those from the mirror.
            let hides_events = rule.is_active(&node.settings());
            let (store, filter) = node.public_view(filter.clone());
            let is_closed = self.mirror.is_closed(&node.settings());
            if is_closed {
                let reason = PrefixedReason::restricted(MEMBERS_ONLY);
                tracing::warn!("nothing is sent to {}: {reason}", redact::url(url));
            }

            // When these settings change, a new pass fetches the private events that were declined.
            let privacy = |settings: &Settings| (settings.rules.has_rooms, settings.limits_readers());
            let initial_privacy = privacy(&node.settings());

            // `without` leaves out the private kinds, unless the filter names kinds. `holding_replies` hides a
            // downloaded reply while its missing parent may belong to a private room. The other relay's information
            // document (NIP-11) tells whether that relay has rooms.
            let mut mirror = Synchronisation::with(url, store, *direction)
                .connecting_with(dialer(self.connector.clone(), url.clone()))
                .without(node.settings().fixed.private_kinds.clone())
                .screening(Arc::clone(&self.screens.0), Arc::clone(&self.screens.1))
                .holding_replies(node.hold_rule(self.mirror.includes_private))
                .fetching_document_with(document_fetcher(self.connector.clone(), url.clone()))
                .not_before(move || longest.map(|seconds| clock.now().saturating_sub(seconds)))
                .sharing(Arc::clone(&self.ephemeral))
                .with_clock(node.clock.clone())
                .reporting_to(self.status.clone());
            if let Some(keys) = &keys {
                mirror = mirror.authenticating(keys.clone());
            }

            let is_outdated = |settings: &Settings| {
                settings.longest_retention() != longest
                    || rule.is_active(settings) != hides_events
                    || self.mirror.is_closed(settings) != is_closed
            };

            // The mirror never ends by itself. Each other branch drops it, and the loop builds a new one.
            tokio::select! {
                never = Box::pin(mirror.follow(vec![filter])) => match never {},
                _ = node.wait_for(is_outdated) => {}
                _ = node.wait_for(|settings| privacy(settings) != initial_privacy) => {}
                () = self.wait_for_private_room(&node) => {}
                // The rule can also become active without a change of the settings.
                _ = changes.wait_for(|()| rule.is_active(&node.settings())), if !hides_events => {}
            }
        }
    }
}

/// Applies the relay's policies to downloaded events, so that a mirror cannot bypass its limits and bans.
fn download_screen(node: &Arc<Node>, policies: &Arc<Policies>, mirror: &Mirror) -> Screen {
    let source = Source::Stream(mirror.url.clone());
    let shared = Arc::new((
        Arc::clone(node),
        Arc::clone(policies),
        mirror.plugin_down.clone(),
        source,
    ));

    Arc::new(move |event: Arc<Event>| {
        let shared = Arc::clone(&shared);
        Box::pin(async move {
            let (node, policies, plugin, source) = &*shared;
            // `None` says that no client has sent the event. The plugin is asked only if the policies accept.
            let verdict = match (policies.decide(None, &event).await, plugin) {
                (Verdict::Accept, Some(plugin)) => plugin.ask(&event, source).await,
                (verdict, _) => verdict,
            };
            if let Verdict::Refuse { reason, .. } = &verdict {
                node.counters.refused(*reason).increment();
            }
            result_of(verdict)
        })
    })
}

/// The kinds of wallets (NIP-60) and drafts, which a mirror uploads only if its filter names them.
const HOME_KINDS: [u16; 6] = [7374, 7375, 7376, 17_375, 30_024, 31_234];

/// Refuses uploads that the other relay may not read, or that the mirror's plugin refuses.
fn upload_screen(node: &Arc<Node>, mirror: &Mirror) -> Screen {
    let node = Arc::clone(node);
    let mirror = mirror.clone();

    Arc::new(move |event: Arc<Event>| {
        let plugin = mirror.plugin_up.clone();
        let is_closed = mirror.is_closed(&node.settings());
        let stays_home = mirror.filter.kinds.is_none() && HOME_KINDS.contains(&event.kind());
        Box::pin(async move {
            if is_closed {
                return Err(PrefixedReason::restricted(MEMBERS_ONLY).into());
            }
            if stays_home {
                let detail = "drafts and wallets are sent only if the mirror's filter names their kinds";
                return Err(PrefixedReason::blocked(detail).into());
            }
            let Some(plugin) = plugin else { return Ok(()) };
            result_of(plugin.ask(&event, &Source::Stored).await)
        })
    })
}

/// Converts a verdict into the result of a screen, with a reason that is short and safe to print.
fn result_of(verdict: Verdict) -> Result<(), String> {
    match verdict {
        Verdict::Accept => Ok(()),
        Verdict::Refuse { message, .. } => Err(esker_nostr::text::printable(crate::text::shorten(&message))),
    }
}
