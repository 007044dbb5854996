//! The rate and the daily budget of strangers. Both refuse events, and neither removes any (RELAY-99).
//!
//! The rate limits the events per minute from each address. The budget limits the bytes per day, for all strangers
//! together and for each address. A limit of 0 means none. A used allowance comes back gradually ([`Senders`]).

use std::{fmt, net::IpAddr, sync::Arc};

use esker_nostr::{EventFields, PublicKey, kind};
use parking_lot::Mutex;

use super::{Answer, OfferedEvent, Policy, Senders, Stage};
use crate::{
    client::subscriber_network,
    counters::Refusal,
    kinds::{JOIN, LEAVE},
    node::Node,
    reason::PrefixedReason,
    settings::{DAY, is_withdrawal},
};

/// One address may use a tenth of the budget, so that it cannot lock out all other strangers.
const SHARE: u64 = 10;

/// The owners' networks have this many times the strangers' budget, because a history brings years of replies at once.
const NETWORK_FACTOR: u64 = 10;

/// The write policy that applies both limits.
pub(super) struct StrangerLimits {
    node: Arc<Node>,
    /// The events that each address has sent recently.
    events: Mutex<Senders<IpAddr>>,
    /// The bytes that were stored recently.
    bytes: Mutex<Senders<Spender>>,
}

/// The holder of an allowance of bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Spender {
    Address(IpAddr),
    /// All clients together.
    Clients,
    /// All mirrors together. They have a budget of their own, so that a long history shuts out no message.
    Mirrors,
    /// One author in an owner's network (RELAY-246).
    Author(PublicKey),
    /// All of those together. Strangers cannot use up their budget.
    Network,
}

impl StrangerLimits {
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            events: Senders::new(),
            bytes: Senders::new(),
        }
    }
}

impl fmt::Debug for StrangerLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StrangerLimits")
    }
}

impl Policy for StrangerLimits {
    fn exempts_signers(&self) -> bool {
        true
    }

    /// This policy runs late, so that forged and refused events use up nothing.
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(
        &self,
        &OfferedEvent {
            client, event, now, ..
        }: &OfferedEvent<'_>,
    ) -> Answer {
        let settings = self.node.settings();
        let rate = settings.stranger_rate();
        let budget = settings.stranger_budget();
        // An event without a client comes from a mirror.
        if rate == 0 && budget == 0 || client.is_none() && !settings.limits_writers() {
            return Answer::ACCEPT;
        }

        // Members are not limited, and neither is a request to join or leave the relay.
        let joins_or_leaves = settings.rules.has_members && matches!(event.kind(), JOIN | LEAVE);
        if joins_or_leaves
            || settings.is_member(&event.pubkey())
            || client.is_some_and(|client| client.keys().iter().any(|key| settings.is_member(key)))
        {
            return Answer::ACCEPT;
        }

        let address = client.map(|client| subscriber_network(client.address()));
        let name = "without authenticating as a member, your IP address";
        if let Some(address) = address.filter(|_| rate > 0)
            && let Err(reason) = self.events.lock().count(address, rate, now, name)
        {
            return Answer::refuse(Refusal::AddressRate, reason);
        }

        // Ephemeral events take no space, and a request to delete or vanish must pass even if the budget is used up.
        if budget == 0 || kind::is_ephemeral(event.kind()) || is_withdrawal(event.kind()) {
            return Answer::ACCEPT;
        }
        let size = event.json().len() as u64;
        let share = (budget / SHARE).max(1);
        if size > share {
            let detail = format!("this relay takes events of at most {share} bytes from strangers");
            return Answer::refuse(Refusal::AddressRate, PrefixedReason::blocked(detail));
        }

        if settings.has_no_room_for_strangers() {
            let detail = "this relay has no space left for strangers' events; try again later";
            return Answer::refuse(Refusal::AddressRate, PrefixedReason::rate_limited(detail));
        }

        let allowances = match address {
            _ if settings.is_from_network(event) => &[
                (Spender::Network, budget.saturating_mul(NETWORK_FACTOR)),
                (Spender::Author(event.pubkey()), share),
            ][..],
            Some(address) => &[(Spender::Clients, budget), (Spender::Address(address), share)],
            None => &[(Spender::Mirrors, budget)],
        };
        // All allowances are checked before any is spent, so a refusal costs no bytes.
        let mut bytes = self.bytes.lock();
        let waits = allowances
            .iter()
            .filter_map(|&(spender, max)| Some((spender, bytes.wait(spender, size, (max, DAY), now)?)));
        if let Some((spender, wait)) = waits.reduce(|(first, one), (_, other)| (first, one.max(other))) {
            let who = match spender {
                Spender::Address(_) => "your IP address has used its share of today's space for strangers",
                Spender::Clients => "strangers have used today's space here",
                Spender::Author(_) => "this author has used their share of today's space",
                Spender::Network => "the owner's network has used today's space here",
                Spender::Mirrors => {
                    "mirrors have used today's space for strangers (`policy.stranger_daily_bytes`)"
                }
            };
            let detail = format!("limit exceeded: {who}; retry in {wait} ms");
            return Answer::refuse(Refusal::AddressRate, PrefixedReason::rate_limited(detail));
        }

        for (spender, _) in allowances {
            bytes.spend(*spender, size, DAY, now);
        }
        Answer::ACCEPT
    }
}
