//! Rooms, which NIP-29 calls groups: their state, and the decisions about it (RELAY-55 to 60).
//!
//! Nothing here does I/O or reads a clock. `node/rooms.rs` follows the state, and `handlers/rooms.rs` changes it.

mod deciding;
mod moving;
mod room;

use std::sync::Arc;

use esker_nostr::{Event, EventFields, kind};

pub(crate) use self::{
    deciding::Request,
    moving::Moving,
    room::{Edit, Flag, Rank, Room, Standing},
};
use crate::lists::values;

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
