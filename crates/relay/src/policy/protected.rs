//! Accepts protected events only from their author (NIP-70).

use esker_nostr::{Event, EventFields, kind};
use serde::Deserialize;

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{counters::Refusal, reason::PrefixedReason};

/// The name of the tag that protects an event.
const PROTECTED: &str = "-";

/// Refuses protected events, and reposts that contain one, unless their author has authenticated (RELAY-07).
#[derive(Debug)]
pub(super) struct ProtectedEvents;

impl Policy for ProtectedEvents {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let Some(author) = protected_author(offered.event) else {
            return Answer::ACCEPT;
        };

        let keys = offered.client.map_or_default(|client| client.keys());
        let detail = if keys.iter().any(|key| key.to_string() == author) {
            return Answer::ACCEPT;
        } else if keys.is_empty() {
            "only its author may publish a protected event (NIP-70)"
        } else {
            "only its author may publish a protected event, and you authenticated with a different key (NIP-70)"
        };
        Answer::refuse(Refusal::Protected, PrefixedReason::unauthorized(&keys, detail))
    }
}

/// The author of a protected event, or of the one that a repost contains.
fn protected_author(event: &Event) -> Option<String> {
    if event.tags().any(|tag| tag.name() == PROTECTED) {
        return Some(event.pubkey().to_string());
    }
    if !matches!(event.kind(), kind::REPOST | kind::GENERIC_REPOST) {
        return None;
    }

    let reposted: Reposted = serde_json::from_str(&event.content()).ok()?;
    let mut names = reposted.tags.iter().filter_map(|tag| tag.first());
    names.any(|name| name == PROTECTED).then_some(reposted.pubkey)
}

/// The part of a reposted event that tells whether it is protected, and by whom.
#[derive(Deserialize)]
struct Reposted {
    #[serde(default)]
    pubkey: String,
    tags: Vec<Vec<String>>,
}
