//! The client of a connection, as policies, queries and logs know it.

use std::net::IpAddr;

use esker_live::{Frame, Outbound};
use esker_nostr::{PublicKey, RelayMessage, SortedList, hex};
use parking_lot::RwLock;

/// The most keys that a connection can authenticate.
pub(crate) const KEYS_MAX: usize = 64;

/// The peer of one connection, shared by its session, its incoming events and its queries.
#[derive(Debug)]
pub struct Client {
    address: IpAddr,
    challenge: [u8; 16],
    keys: RwLock<SortedList<PublicKey>>,
}

impl Client {
    /// A client that connected from `address`. An IPv4 address in IPv6 form is kept as IPv4, so that it has one form
    /// only, however the relay listens.
    pub(crate) fn new(address: IpAddr) -> Self {
        let mut challenge = [0; 16];
        getrandom::fill(&mut challenge).expect("the system has random numbers");
        Self {
            address: address.to_canonical(),
            challenge,
            keys: RwLock::default(),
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

    /// Adds a key that the client has proven to hold. False if it has too many.
    pub(crate) fn add_key(&self, key: PublicKey) -> bool {
        let mut keys = self.keys.write();
        let added: SortedList<_> = keys.iter().copied().chain([key]).collect();
        let has_room = added.len() <= KEYS_MAX;
        if has_room {
            *keys = added;
        }
        has_room
    }

    /// The text that the client signs to prove that it holds a key.
    pub(crate) fn challenge(&self) -> String {
        hex::encode(&self.challenge)
    }

    /// Sends the challenge, as at the beginning of the connection.
    pub(crate) fn ask_for_key(&self, outbound: &Outbound) {
        outbound.push(Frame::Text(RelayMessage::Auth(&self.challenge()).to_json()));
    }

    /// Sends the challenge before a refusal that asks for a key.
    pub(crate) fn ask_before(&self, reason: &str, outbound: &Outbound) {
        if reason.starts_with("auth-required:") {
            self.ask_for_key(outbound);
        }
    }
}
