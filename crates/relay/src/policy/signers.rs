//! The rate limit for the messages of remote signers and wallets (RELAY-175).
//!
//! Remote signers (NIP-46) and wallets (NIP-47) talk to apps through ephemeral events. These count against this limit
//! instead of the other rate limits. A limit of 0 means none.

use std::sync::Arc;

use esker_nostr::{Event, EventFields as _, kind};

use super::{Answer, Policy, Senders, Stage, from_fn};
use crate::{client::subscriber_network, counters::Refusal, node::Node};

/// True if this limit counts an event, instead of the other rate limits.
pub(super) fn counts(node: &Node, event: &Event) -> bool {
    kind::is_ephemeral(event.kind()) && node.settings().has_signer_rate(event.kind())
}

/// Returns the policy that enforces the limit, before an event's signature is verified. It counts by IP address,
/// because apps create new keys for these messages.
pub(super) fn rate(node: Arc<Node>) -> impl Policy {
    let senders = Senders::new();
    from_fn(Stage::BeforeSignature, move |offered| {
        // An event from another relay has no client, and is exempt.
        let Some(client) = offered.client.filter(|_| counts(&node, offered.event)) else {
            return Answer::ACCEPT;
        };
        let max = node.settings().rules.signer_events_per_minute;
        if max == 0 {
            return Answer::ACCEPT;
        }

        let address = subscriber_network(client.address());
        let name = "for signers and wallets, your IP address";
        let counted = senders.lock().count(address, max, offered.now, name);
        Answer::of(Refusal::AddressRate, counted)
    })
}
