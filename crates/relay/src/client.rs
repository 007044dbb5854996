//! The client of a connection, as policies, queries and logs know it.
//!
//! A client proves that it holds a key by signing the relay's random *challenge* (NIP-42). One connection can
//! authenticate several keys.

mod reply_cache;

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::OnceLock,
};

use esker_events_api::ReasonPrefix;
use esker_live::{Frame, Outbound};
use esker_nostr::{PublicKey, RelayMessage, SortedList, hex};
use parking_lot::{Mutex, RwLock};

use crate::{identity::random, reason::PrefixedReason};
pub(crate) use reply_cache::CacheKey;
use reply_cache::ReplyCache;

/// The most keys that a connection can authenticate.
pub(crate) const KEYS_MAX: usize = 64;

/// The peer of one connection, shared by its session, its incoming events and its queries.
#[derive(Debug)]
pub struct Client {
    address: IpAddr,
    /// The challenge is drawn on first use, since a plain HTTP request needs none.
    challenge: OnceLock<[u8; 16]>,
    keys: RwLock<SortedList<PublicKey>>,
    /// True if the client is on the relay's machine, and so may name the relay by a loopback address.
    pub(crate) is_local: bool,
    /// The replies of read plugins that have a time to live.
    pub(crate) plugin_replies: Mutex<ReplyCache>,
}

/// Returns the network that counts as one sender. In IPv6 it is a /64, since each customer has at least one.
pub(crate) fn subscriber_network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

impl Client {
    /// A client that connected from `address`. An IPv4 address in IPv6 form is kept as IPv4, so that it has
    /// one form only, however the relay listens.
    pub(crate) fn new(address: IpAddr) -> Self {
        Self {
            address: address.to_canonical(),
            challenge: OnceLock::new(),
            keys: RwLock::default(),
            is_local: false,
            plugin_replies: Mutex::default(),
        }
    }

    /// The address that the client connected from.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// The keys that the client has authenticated with (NIP-42).
    pub fn keys(&self) -> SortedList<PublicKey> {
        self.keys.read().clone()
    }

    pub(crate) fn has_key(&self) -> bool {
        !self.keys.read().is_empty()
    }

    /// Adds a key that the client has proven to hold. Returns `false` if the client has too many.
    pub(crate) fn add_key(&self, key: PublicKey) -> bool {
        let mut keys = self.keys.write();
        let added: SortedList<_> = keys.iter().copied().chain([key]).collect();
        let fits = added.len() <= KEYS_MAX;
        if fits {
            *keys = added;
        }
        fits
    }

    /// The text that the client signs to prove that it holds a key.
    pub(crate) fn challenge(&self) -> String {
        hex::encode(self.challenge.get_or_init(random))
    }

    pub(crate) fn send_challenge(&self, outbound: &Outbound) {
        outbound.push(Frame::Text(RelayMessage::Auth(&self.challenge()).to_json()));
    }

    /// Sends the challenge, unless this connection already has one.
    pub(crate) fn ensure_challenged(&self, outbound: &Outbound) {
        if self.challenge.get().is_none() {
            self.send_challenge(outbound);
        }
    }

    /// Sends the challenge before a refusal that asks for a key.
    pub(crate) fn challenge_if_required(&self, reason: &PrefixedReason, outbound: &Outbound) {
        if reason.prefix == Some(ReasonPrefix::AuthRequired) {
            self.send_challenge(outbound);
        }
    }
}
