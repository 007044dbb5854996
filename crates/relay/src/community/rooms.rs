//! Rooms, which NIP-29 calls groups: their state, and the decisions about it (RELAY-55 to 60).
//!
//! Each change of a room is a record with a list of [`Edit`]s.
//!
//! - `room.rs` is the state of one [`Room`], and `permissions.rs` decides about an event. Neither does I/O or reads a
//!   clock.
//! - `handler.rs` accepts events, and signs their records through a [`RoomDraft`].
//! - `state.rs` follows the records, `loading.rs` reads all of them, and `repair.rs` replaces lost ones.
//! - `visibility.rs` decides what a reader sees, and `admission.rs` which events of other relays enter a room.
//! - `part.rs` and `restore.rs` check, copy and restore the rooms.
//!
//! An event names its room in an `h` tag. A reply without that tag *inherits* the room of its parent (`replies.rs`).
//! [`crate::kinds`] names the kinds of NIP-29.

mod admission;
pub(crate) mod adoption;
pub(crate) mod deletion;
pub(super) mod departures;
mod draft;
mod events;
pub(super) mod forms;
pub(super) mod handler;
mod health;
pub(super) mod held;
mod import;
mod loading;
pub(crate) mod operator_actions;
pub(crate) mod orphans;
pub(super) mod page;
mod part;
mod permissions;
pub(super) mod references;
mod repair;
pub(super) mod replies;
mod republishing;
mod reserved;
mod restore;
mod room;
pub(super) mod service;
mod state;
mod visibility;

use std::sync::Arc;

use esker_events_api::audience;
use esker_nostr::{Event, EventFields, PublicKey, kind};

pub(crate) use self::{
    draft::RoomDraft,
    events::RoomEvents,
    import::RoomImport,
    permissions::RoomRequest,
    room::{Edit, Flag, Rank, Room, Standing},
    state::Rooms,
    visibility::RoomVisibility,
};
use crate::{
    settings::{Creators, Operator, Settings},
    tags::values,
};

/// The most values that one filter for another relay gets.
pub(crate) const VALUES_AT_ONCE: usize = 200;

/// Edits, each with the id of its room.
pub(crate) type Edits = Vec<(String, Edit)>;

/// Finds a room by its id.
pub(crate) type Lookup<'l> = &'l (dyn Fn(&str) -> Option<Arc<Room>> + Sync);

/// Returns the ids of the rooms that an event names in `h` tags, or else the room that it has inherited.
///
/// The group messages of Marmot, a protocol for encrypted chats, use the same tag for groups that no relay knows,
/// so they have no room.
pub(crate) fn rooms_of(event: &Event) -> impl Iterator<Item = &str> {
    let named = values(event, "h").filter(|_| event.kind() != kind::GROUP_MESSAGE);
    // `HELD` and `SEALED` are audiences but not rooms: they keep an event to its author.
    named.chain(event.room().filter(|id| {
        ![audience::held::HELD, audience::sealed::SEALED].contains(id) && audience::own(event).is_none()
    }))
}

/// Returns the first of [`rooms_of`].
pub(crate) fn room_of(event: &Event) -> Option<&str> {
    rooms_of(event).next()
}

/// Returns `true` if the configuration lets this key create rooms.
pub(super) fn may_create(settings: &Settings, key: PublicKey) -> bool {
    match settings.rules.room_creators {
        Creators::All => true,
        Creators::Allowed => settings.is_member(&key),
        Creators::Operators => settings.is_operator(Operator::Key(key)),
    }
}
