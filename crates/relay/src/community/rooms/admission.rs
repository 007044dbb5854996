//! Decides which events from other relays may enter a room (RELAY-115).

use esker_nostr::{Event, EventFields};

use super::{RoomRequest, Rooms, handler::RoomHandler, room_of};
use crate::{
    handlers::{CLIENTS_ONLY, Handler as _},
    kinds::{ROOM_CONTROL, ROOM_RECORD},
    node::Node,
    reason::PrefixedReason,
    settings::{Operator, is_withdrawal},
};

/// Decides about an event as for a client's, whatever its age. Returns `None` if rooms do not concern the event.
pub(super) fn decide(rooms: &Rooms, node: &Node, event: &Event) -> Option<Result<(), PrefixedReason>> {
    let settings = node.settings();
    let kind = event.kind();
    if is_withdrawal(kind) || kind != ROOM_RECORD && !RoomHandler.wants(node, event) {
        return None;
    }

    // The kinds that change a room are accepted only from clients. From another relay, they arrive in an unknown
    // order, and could contradict the state. With rooms switched off, no event of a room is accepted.
    if kind == ROOM_RECORD || ROOM_CONTROL.contains(&kind) || !settings.rules.has_rooms {
        return Some(Err(PrefixedReason::blocked(CLIENTS_ONLY)));
    }
    if room_of(event).is_some_and(|id| rooms.get(id).is_none()) {
        return Some(Err(PrefixedReason::blocked(
            "this relay lacks the event's room; `esker room move-in` makes it",
        )));
    }

    // The event's own time stands in for `now`, so that its age does not count.
    let request = RoomRequest {
        event,
        rooms: &|id| rooms.get(id),
        is_relay_admin: settings.is_admin(Operator::Key(event.pubkey())),
        keeps_private: true,
        max_age_secs: settings.rules.room_max_age_secs,
        evidence: &[],
        now: event.created_at(),
    };
    Some(request.decide().map(drop))
}
