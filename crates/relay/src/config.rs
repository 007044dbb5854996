//! The options of a relay that are fixed while it runs.

use std::net::SocketAddr;

use esker_coord_runtime::Store;
use esker_events_api::Clock;
use esker_nostr::kind;

use crate::{limits::Limits, net::proxies::Proxies};

/// The kinds that are private by default: encrypted messages, gift wraps, and ephemeral gift wraps.
const PRIVATE_KINDS: [u16; 3] = [kind::DIRECT_MESSAGE, kind::GIFT_WRAP, kind::EPHEMERAL_GIFT_WRAP];

/// The options of a relay that are fixed while it runs, for [`Builder::config`](crate::Builder::config). Those that can
/// change are its [`Rules`](crate::Rules).
#[derive(Clone)]
pub struct Config {
    /// The address to listen on. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The relay's limits.
    pub limits: Limits,
    /// The clock that `created_at` is checked against, normally the store's.
    pub clock: Clock,
    /// The store for the relay's key and its operators' changes, normally in the same database as the events. All
    /// nodes that serve the same events must share it. Without one, both are lost when the relay stops.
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
            clock: Clock::system(),
            coordination: None,
            proxies: Proxies::default(),
            private_kinds: PRIVATE_KINDS.into(),
        }
    }
}
