//! Refuses requests to vanish (NIP-62) that this relay could not honour, so that no `OK` promises what does
//! not happen.

use esker_events_api::vanish;
use esker_nostr::{EventFields, kind};

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{counters::Refusal, reason::PrefixedReason};

/// Refuses a request to vanish that names no relay, and while the relay's own URL is unknown, also one that
/// names only URLs that the relay does not know as its own (RELAY-16).
#[derive(Debug)]
pub(super) struct HonourableVanishRequests {
    /// True if the relay's own URL is configured.
    pub(super) url_is_known: bool,
    /// All URLs of the relay. Additional URLs may be configured even if the main one is not.
    pub(super) urls: Vec<String>,
}

impl Policy for HonourableVanishRequests {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let event = offered.event;
        if event.kind() != kind::VANISH || vanish::honours(event, &self.urls) {
            return Answer::ACCEPT;
        }

        if vanish::relays(event).all(str::is_empty) {
            let detail =
                "a request to vanish must name a relay's URL or ALL_RELAYS in a `relay` tag (NIP-62)";
            return Answer::refuse(Refusal::Vanish, PrefixedReason::invalid(detail));
        }

        // The request names only other URLs. Without its own URL, the relay cannot tell whether it is meant. Otherwise
        // the request is for another relay, and is stored like any event.
        if !self.url_is_known {
            let detail = "this relay does not know its own URL, so nothing was deleted; its operator must set \
                 `relay.url`, or the request must name ALL_RELAYS";
            return Answer::refuse(Refusal::Vanish, PrefixedReason::error(detail));
        }
        Answer::ACCEPT
    }
}
