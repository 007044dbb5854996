//! Limits on the events per minute from an address or an author (RELAY-26).
//!
//! Each sender has a *leaky bucket*. Using an amount raises its level, and the level falls by `max` in each period. An
//! amount that would raise the level above `max` has to wait. All times are in seconds.

use std::{collections::HashMap, fmt, hash::Hash, net::IpAddr, sync::Arc};

use esker_nostr::{EventFields, PublicKey};
use parking_lot::Mutex;

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{client::subscriber_network, counters::Refusal, node::Node, reason::PrefixedReason};

/// With this many senders, those whose buckets are empty are forgotten.
const SENDERS: usize = 10_000;

/// A leaky bucket for each sender.
#[derive(Debug)]
pub(crate) struct Senders<S> {
    /// Each bucket's level and the time of its last update. Levels are multiplied by the seconds of the
    /// period, so that a whole number leaks in each second.
    used: HashMap<S, (u64, i64)>,
    /// The number of senders at which empty buckets are next forgotten, if it is more than [`SENDERS`].
    full_at: usize,
}

impl<S: Eq + Hash + Copy> Senders<S> {
    pub(crate) fn new() -> Mutex<Self> {
        Mutex::new(Self {
            used: HashMap::new(),
            full_at: 0,
        })
    }

    /// Takes back one event that `count` has counted. That is 60 units of the level, since the period is a minute.
    pub(crate) fn forgive(&mut self, sender: &S) {
        if let Some((used, _)) = self.used.get_mut(sender) {
            *used = used.saturating_sub(60);
        }
    }

    /// Returns the milliseconds until a sender may use an amount, if `max` is allowed in each period, or `None` if it
    /// may do so now.
    pub(super) fn wait(
        &mut self,
        sender: S,
        amount: u64,
        (max, period): (u64, i64),
        now: i64,
    ) -> Option<u64> {
        // The level that is left now. In scaled units, `max` leaks in each second.
        let left = |(used, at): (u64, i64)| {
            used.saturating_sub((now - at).max(0).unsigned_abs().saturating_mul(max))
        };

        if self.used.len() >= SENDERS.max(self.full_at) {
            self.used.retain(|_, used| left(*used) > 0);
            // Doubling keeps the average cost of a new sender constant.
            self.full_at = 2 * self.used.len();
        }

        // Bring the bucket up to date. If its time is in the future, the clock was set back, so it leaks from now on.
        // One second ahead is tolerated, because threads read the clock at different moments.
        let used = self.used.get_mut(&sender).map_or(0, |used| {
            *used = (left(*used), if used.1 - now > 1 { now } else { now.max(used.1) });
            used.0
        });

        let amount = amount.saturating_mul(period.unsigned_abs());
        let most = max.saturating_mul(period.unsigned_abs());
        let excess = used.saturating_add(amount).saturating_sub(most);
        (excess > 0).then(|| 1000 * excess.div_ceil(max))
    }

    /// Counts an amount for which there is no [`wait`](Self::wait).
    pub(super) fn spend(&mut self, sender: S, amount: u64, period: i64, now: i64) {
        let (used, _) = self.used.entry(sender).or_insert((0, now));
        *used = used.saturating_add(amount.saturating_mul(period.unsigned_abs()));
    }

    /// Counts an event, unless the sender has exceeded its limit per minute.
    ///
    /// `name` describes the sender in the refusal's text.
    pub(crate) fn count(&mut self, sender: S, max: u32, now: i64, name: &str) -> Result<(), PrefixedReason> {
        if let Some(wait) = self.wait(sender, 1, (max.into(), 60), now) {
            return Err(PrefixedReason::rate_limited(format!(
                "limit exceeded: {name} may send {max} events per minute; retry in {wait} ms"
            )));
        }

        self.spend(sender, 1, 60, now);
        Ok(())
    }
}

/// Limits the number of events per minute from each sender. After a pause, the whole allowance can be used in
/// one burst.
#[derive(Debug)]
pub struct Rate {
    /// The limit, or 0 for none.
    per_minute: u32,
    senders: Mutex<Senders<IpAddr>>,
}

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
    fn exempts_signers(&self) -> bool {
        true
    }

    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        // Events from other relays are exempt, because a sync brings years of them at once.
        let Some(client) = offered.client.filter(|_| self.per_minute > 0) else {
            return Answer::ACCEPT;
        };

        let sender = subscriber_network(client.address());
        let mut senders = self.senders.lock();
        let counted = senders.count(sender, self.per_minute, offered.now, "your IP address");
        Answer::of(Refusal::AddressRate, counted)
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
    fn exempts_signers(&self) -> bool {
        true
    }

    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let author = offered.event.pubkey();
        let max = self.node.settings().events_per_minute(author);
        if max == 0 || offered.client.is_none() {
            return Answer::ACCEPT;
        }
        let counted = self.senders.lock().count(author, max, offered.now, "an author");
        Answer::of(Refusal::AuthorRate, counted)
    }
}
