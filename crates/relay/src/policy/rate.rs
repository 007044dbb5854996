//! Limits on the events per minute from an address or an author (RELAY-26).

use std::{collections::HashMap, fmt, hash::Hash, net::IpAddr, panic::RefUnwindSafe, sync::Arc};

use esker_nostr::{EventFields, PublicKey};
use parking_lot::Mutex;

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{client::subscriber_network, counters::Refusal, node::Node};

/// The number of senders from which those with nothing to forgive are forgotten.
const SENDERS: usize = 10_000;

/// The events of each sender that are not forgiven yet, in sixtieths of an event, and the time at which they were counted.
#[derive(Debug)]
pub(crate) struct Senders<S> {
    used: HashMap<S, (i64, i64)>,
    /// The number at which some are forgotten, if it is more than [`SENDERS`].
    full_at: usize,
}

impl<S: Eq + Hash> Senders<S> {
    pub(crate) fn new() -> Mutex<Self> {
        Mutex::new(Self {
            used: HashMap::new(),
            full_at: 0,
        })
    }

    /// Takes back the last count of a sender.
    pub(crate) fn forgive(&mut self, sender: &S) {
        if let Some((used, _)) = self.used.get_mut(sender) {
            *used -= 60;
        }
    }

    /// Counts an event, unless the sender has exceeded its limit.
    pub(crate) fn count(&mut self, sender: S, max: u32, now: i64, (reason, name): (Refusal, &str)) -> Answer {
        let max = i64::from(max);
        // Each second forgives a sixtieth of what a minute allows.
        let left = |(used, at): (i64, i64)| used.saturating_sub((now - at).max(0).saturating_mul(max)).max(0);
        if self.used.len() >= SENDERS.max(self.full_at) {
            self.used.retain(|_, used| left(*used) > 0);
            // So the time for this does not grow with the number of new senders.
            self.full_at = 2 * self.used.len();
        }
        let used = self.used.get(&sender).copied().map_or(0, left) + 60;
        if used > 60 * max {
            let wait = 1000 * (used - 60 * max).unsigned_abs().div_ceil(max.unsigned_abs());
            let limit = format!("{name} may send {max} events per minute");
            return Answer::refuse(
                reason,
                format!("rate-limited: limit exceeded: {limit}; retry in {wait} ms"),
            );
        }
        self.used.insert(sender, (used, now));
        Answer::ACCEPT
    }
}

/// Limits the number of events per minute from each sender. After a pause, the whole allowance can be used in one
/// burst.
#[derive(Debug)]
pub struct Rate {
    per_minute: u32,
    senders: Mutex<Senders<IpAddr>>,
}

// No panic leaves the counts half changed.
impl RefUnwindSafe for Rate {}

impl Rate {
    /// Creates a rate limit per IP address or IPv6 /64 network. Forged events count against it too.
    pub fn per_address(events_per_minute: u32) -> Self {
        Self {
            per_minute: events_per_minute,
            senders: Senders::new(),
        }
    }
}

impl Policy for Rate {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        // Another relay sends what others have written for years.
        let Some(client) = offered.client.filter(|_| self.per_minute > 0) else {
            return Answer::ACCEPT;
        };
        let (sender, refusal) = (
            subscriber_network(client.address()),
            (Refusal::AddressRate, "your IP address"),
        );
        self.senders
            .lock()
            .count(sender, self.per_minute, offered.now, refusal)
    }
}

/// The limit of each author, which is counted after the signature check.
pub(super) struct AuthorRate {
    node: Arc<Node>,
    senders: Mutex<Senders<PublicKey>>,
}

impl AuthorRate {
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            senders: Senders::new(),
        }
    }
}

impl fmt::Debug for AuthorRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthorRate")
    }
}

impl Policy for AuthorRate {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let author = offered.event.pubkey();
        let max = self.node.settings().events_per_minute(author);
        if max == 0 || offered.client.is_none() {
            return Answer::ACCEPT;
        }
        self.senders
            .lock()
            .count(author, max, offered.now, (Refusal::AuthorRate, "an author"))
    }
}
