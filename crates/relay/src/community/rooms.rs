//! Rooms, which NIP-29 calls groups: their state, and the decisions about it (RELAY-55 to 60).
//!
//! `room.rs` and `deciding.rs` do no I/O and read no clock. `state.rs` follows the records, and `handler.rs` adds to them.

mod deciding;
mod draft;
pub(super) mod forms;
pub(super) mod handler;
mod import;
mod loading;
pub(crate) mod operating;
pub(super) mod page;
mod part;
pub(super) mod references;
mod restore;
mod room;
pub(super) mod service;
mod state;
mod visibility;

use std::sync::Arc;

use esker_nostr::{Event, EventFields, PublicKey, kind};

pub(crate) use self::{
    deciding::Request,
    draft::RoomDraft,
    import::RoomImport,
    room::{Edit, Flag, Rank, Room, Standing},
    state::Rooms,
    visibility::RoomVisibility,
};
use crate::{
    settings::{Creators, Operator, Settings},
    tags::values,
};

/// Edits, each with the id of its room.
pub(crate) type Edits = Vec<(String, Edit)>;

/// Finds a room by its id.
pub(crate) type Lookup<'l> = &'l (dyn Fn(&str) -> Option<Arc<Room>> + Sync);

/// The id of the room that an event belongs to. Marmot's messages use the same tag for groups that no relay knows.
pub(crate) fn room_of(event: &Event) -> Option<&str> {
    values(event, "h")
        .next()
        .filter(|_| event.kind() != kind::GROUP_MESSAGE)
}

pub(super) fn may_create(settings: &Settings, key: PublicKey) -> bool {
    match settings.rules.room_creators {
        Creators::All => true,
        Creators::Allowed => settings.is_member(&key),
        Creators::Operators => settings.is_operator(Operator::Key(key)),
    }
}
