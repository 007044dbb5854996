//! Refuses events whose senders would count on a privacy that the relay cannot give (RELAY-230).

use std::{fmt, sync::Arc};

use esker_nostr::EventFields;

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{
    counters::Refusal,
    kinds::{CREATE_ROOM, EDIT_METADATA},
    node::Node,
    reason::PrefixedReason,
};

const NO_ROOMS: &str = "this relay hosts no groups (NIP-29), so it cannot keep one private; its operator can set `rooms.enabled`";
const NO_URL: &str =
    "no recipient could sign in for a private event here; the relay's operator must set `relay.url`";

pub(super) struct HonouredPrivacy(pub(super) Arc<Node>);

impl fmt::Debug for HonouredPrivacy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HonouredPrivacy")
    }
}

impl Policy for HonouredPrivacy {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, &OfferedEvent { client, event, .. }: &OfferedEvent<'_>) -> Answer {
        // A mirror only copies what another relay has accepted.
        let Some(client) = client else {
            return Answer::ACCEPT;
        };
        let settings = self.0.settings();

        let makes_room_private = matches!(event.kind(), CREATE_ROOM | EDIT_METADATA)
            && event.tags().any(|tag| matches!(tag.name(), "private" | "hidden"));
        if makes_room_private && !settings.rules.has_rooms {
            return Answer::refuse(Refusal::Other, PrefixedReason::blocked(NO_ROOMS));
        }

        let can_sign_in = client.is_local || !settings.fixed.urls.is_empty();
        if !can_sign_in && settings.fixed.private_kinds.contains(&event.kind()) {
            return Answer::refuse(Refusal::Other, PrefixedReason::blocked(NO_URL));
        }
        Answer::ACCEPT
    }
}
