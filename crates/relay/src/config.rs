//! The options of a relay as one struct. Options that are not here are methods of [`Builder`](crate::Builder).

use std::{net::SocketAddr, sync::Arc};

use esker_coord_api::Store;
use esker_events_api::Clock;
use esker_nostr::{PublicKey, kind};

use crate::{
    limits::Limits,
    mirrors::Mirrored,
    net::proxies::Proxies,
    policy::{Plugin, Policy},
    settings::{Demands, Group, Info, Lists, Retention},
};

/// The kinds that are private by default: encrypted messages, gift wraps, and ephemeral gift wraps.
const PRIVATE_KINDS: [u16; 3] = [kind::DIRECT_MESSAGE, kind::GIFT_WRAP, kind::EPHEMERAL_GIFT_WRAP];

/// The configuration of a relay.
#[derive(Clone)]
pub struct Config {
    /// The address for [`Server::bind`](crate::Server::bind). Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The relay's limits.
    pub limits: Limits,
    /// The operator's description of the relay.
    pub info: Info,
    /// The clock that `created_at` is checked against, normally the store's.
    pub clock: Clock,
    /// Policies for incoming events. They run in this order, after the built-in ones.
    pub policies: Vec<Arc<dyn Policy>>,
    /// The requirements that are advertised to clients in the information document.
    pub demands: Demands,
    /// An optional program that accepts or refuses each client's filters (RELAY-31).
    pub read_plugin: Option<Arc<Plugin>>,
    /// The authors and kinds that the relay accepts.
    pub lists: Lists,
    /// Groups of authors with their own permissions and limits. The first matching group applies.
    pub groups: Vec<Group>,
    /// The rules for removing old events.
    pub retention: Retention,
    /// Other relays to mirror events to or from.
    pub mirrors: Vec<Mirrored>,
    /// The keys that may change the relay's settings at run time (RELAY-10), in addition to [`Info::pubkey`].
    pub operators: Vec<PublicKey>,
    /// The store for these settings, normally in the same database as the events. All nodes that serve the same
    /// events must share it. Without one, the settings are lost when the relay stops.
    pub coordination: Option<Store>,
    /// The proxies that are trusted to report their clients' addresses.
    pub proxies: Proxies,
    /// The kinds whose events are served only to their author and recipients (RELAY-06).
    pub private_kinds: Vec<u16>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 7447)),
            limits: Limits::default(),
            info: Info::default(),
            clock: Clock::system(),
            policies: Vec::new(),
            demands: Demands::default(),
            read_plugin: None,
            lists: Lists::default(),
            groups: Vec::new(),
            retention: Retention::default(),
            mirrors: Vec::new(),
            operators: Vec::new(),
            coordination: None,
            proxies: Proxies::default(),
            private_kinds: PRIVATE_KINDS.into(),
        }
    }
}

/// The parts of the configuration that can be reloaded while the relay runs.
#[derive(Debug, Clone, Default)]
pub struct Reloaded {
    /// The operator's description of the relay. Changes to its URLs are ignored.
    pub info: Info,
    /// The authors and kinds that the relay accepts.
    pub lists: Lists,
    /// Groups of authors.
    pub groups: Vec<Group>,
    /// The keys that may change the relay's settings.
    pub operators: Vec<PublicKey>,
}
