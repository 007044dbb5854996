//! Decides which events of rooms a reader sees (RELAY-58).
//!
//! [`RoomVisibility::sees`] is the authority, and checks every event that a reader gets. `reach.rs` only narrows the
//! index scans.
//!
//! Two kinds are public even with an `h` tag: `GROUP_MESSAGE`, whose tag names an encrypted group instead of a room,
//! and `VANISH` (NIP-62).

mod reach;

use std::sync::Arc;

use esker_events_api::{
    BoxFuture, Error,
    audience::{Reach, held::HELD, sealed::SEALED},
};
use esker_nostr::{Canonical, Event, EventFields, Filter, SortedList, kind};
use tokio::sync::watch;

use super::{Flag, Rank, Room, Rooms, admission, replies};
use crate::{
    kinds::{REPORT, ROOM_LISTS, ROOM_METADATA, ROOM_RECORD},
    node::{AdmissionError, Node, Viewer, VisibilityRule},
    reason::PrefixedReason,
    settings::{Operator, Settings, has},
};

/// The rooms' implementation of [`VisibilityRule`].
pub(crate) struct RoomVisibility {
    pub(crate) rooms: Arc<Rooms>,
}

/// Returns `true` if a viewer has at least a rank in a room. The relay's admins have every rank.
fn has_rank(viewer: &Viewer, id: &str, room: &Room, needed: Rank) -> bool {
    let is_guest = || viewer.guest_of.iter().any(|own| **own == *id);
    let counts = |key| viewer.is_configured || viewer.node.settings().may_stay_in_rooms(key);
    needed == Rank::Stranger
        || viewer
            .keys
            .iter()
            .any(|key| room.rank(key) >= needed && counts(key))
        || needed == Rank::Member && is_guest()
        || has_key_that(viewer, Settings::is_admin)
}

fn has_key_that(viewer: &Viewer, is: fn(&Settings, Operator) -> bool) -> bool {
    viewer
        .keys
        .iter()
        .any(|key| is(&viewer.node.settings(), Operator::Key(*key)))
}

/// The rank that a viewer needs for an event of a room. `None` if nobody sees it.
fn rank_to_read(viewer: &Viewer, room: &Room, event: Canonical<'_>) -> Option<Rank> {
    let needed = room.rank_to_read(&event, &viewer.keys)?;
    // Reports usually need a room's moderator. Those who moderate for the whole relay need only be able to read the
    // room's messages.
    if event.kind() == REPORT && (viewer.reads_reports || has_key_that(viewer, Settings::is_operator)) {
        return Some(needed.min(room.rank_to_read_messages()));
    }

    // An early reply arrived before its parent, so the room's rules could not refuse it. If they would have, only
    // moderators see it (RELAY-117). Replies from before the room was adopted are exempt, and so are the relay's
    // admins.
    let is_unwelcome = event.is_early()
        && !room.would_have_accepted(&event)
        && room
            .about
            .adopted_at
            .is_none_or(|adopted| event.created_at() > adopted)
        && !viewer.node.settings().is_admin(Operator::Key(event.pubkey()));
    Some(if is_unwelcome { Rank::Moderator } else { needed })
}

impl RoomVisibility {
    /// Returns `false` if rooms are switched off, and the store has neither records nor held replies. No room hides an
    /// event then.
    fn is_needed(&self, viewer: &Viewer) -> bool {
        viewer.hosts_rooms || self.rooms.has_records() || self.rooms.held_authors.has_any()
    }

    /// Returns `true` if a viewer sees an event as part of the room `id`.
    fn sees_in(&self, viewer: &Viewer, id: &str, event: Canonical<'_>) -> bool {
        if id == HELD || id == SEALED {
            return viewer.keys.contains(&event.pubkey());
        }
        self.rooms.test_if_current(id, |room| match room {
            Some(room) => {
                rank_to_read(viewer, room, event).is_some_and(|needed| has_rank(viewer, id, room, needed))
            }
            // A relay that hosts rooms hides the events of a room that it does not know.
            None => !viewer.hosts_rooms,
        })
    }

    /// Returns `true` if a filter asks only for rooms that this reader may not read, who may be told so instead of
    /// getting an empty result.
    ///
    /// The result must not tell a hidden private room from a room that does not exist. So both are denied to an
    /// anonymous reader, and neither to a reader with a key.
    fn is_denied(&self, viewer: &Viewer, filter: &Filter) -> bool {
        // A former member may still find the events about their own key.
        let Some(ids) =
            rooms_asked_for(filter).filter(|ids| !ids.is_empty() && tag_values(filter, 'p').is_none())
        else {
            return false;
        };

        let is_anonymous = viewer.keys.is_empty() && viewer.hosts_rooms;
        // A deleted or damaged room counts as one that does not exist.
        let is_room_denied = |id: &str, room: Option<&Room>| match room
            .filter(|room| !room.about.is_deleted && !room.is_damaged)
        {
            None => is_anonymous,
            Some(room) if room.is(Flag::Hidden) => is_anonymous && room.is(Flag::Private),
            Some(room) => room.is(Flag::Private) && !has_rank(viewer, id, room, Rank::Member),
        };
        self.is_needed(viewer)
            && ids
                .iter()
                .all(|id| self.rooms.test_if_current(id, |room| is_room_denied(id, room)))
    }
}

fn tag_values(filter: &Filter, name: char) -> Option<&SortedList<Box<str>>> {
    filter
        .tags
        .iter()
        .find(|tag| tag.name == name)
        .map(|tag| &tag.values)
}

/// Returns the ids of the rooms to which a filter is limited: its `d` values if it asks only for lists, and otherwise
/// its `h` values.
///
/// Returns `None` if it names no rooms, or asks for a kind that needs no membership: `GROUP_MESSAGE`, or the metadata,
/// which even a private room shows unless it is hidden.
fn rooms_asked_for(filter: &Filter) -> Option<&SortedList<Box<str>>> {
    match &filter.kinds {
        Some(kinds) if has(kinds, &kind::GROUP_MESSAGE) || has(kinds, &ROOM_METADATA) => None,
        Some(kinds) if kinds.iter().all(|kind| ROOM_LISTS.contains(kind)) => tag_values(filter, 'd'),
        _ => tag_values(filter, 'h'),
    }
}

impl VisibilityRule for RoomVisibility {
    fn is_active(&self, settings: &Settings) -> bool {
        self.rooms.may_hide_events(settings)
    }

    fn has_rooms(&self, settings: &Settings) -> bool {
        self.rooms.may_hide_room_events(settings)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.rooms.news.subscribe()
    }

    fn catch_up<'v>(&'v self, viewer: &'v Viewer, offset: i64) -> BoxFuture<'v, Result<(), Error>> {
        Box::pin(async move {
            if self.is_needed(viewer) {
                self.rooms.catch_up(&viewer.node, offset).await?;
            }
            Ok(())
        })
    }

    fn sees(&self, viewer: &Viewer, event: Canonical<'_>) -> bool {
        if !self.is_needed(viewer) && !self.rooms.reserved.has_any() {
            return true;
        }
        match event.kind() {
            ROOM_RECORD => false,
            kind::GROUP_MESSAGE | kind::VANISH => true,
            kind if ROOM_LISTS.contains(&kind) && self.rooms.own_key.get() == Some(&event.pubkey()) => {
                self.sees_in(viewer, &event.identifier(), event)
            }
            // A relay that hosts rooms shows only its own lists.
            kind if ROOM_LISTS.contains(&kind) && viewer.hosts_rooms => false,
            // The viewer must see the event in its audience, and in every other room that an `h` tag names. The
            // lists of another relay's rooms have audiences that mean nothing on this relay.
            kind => {
                let audience = event.audience().filter(|_| !ROOM_LISTS.contains(&kind));
                let is_hidden = |id: &str| !self.sees_in(viewer, id, event);
                !audience.as_deref().is_some_and(is_hidden)
                    && !event.any_tag(&mut |name, id| {
                        name == 'h' && audience.as_deref() != Some(id) && is_hidden(id)
                    })
            }
        }
    }

    fn reach(&self, viewer: &Viewer, filter: &Filter) -> Reach {
        self.index_ranges(viewer, filter)
    }

    fn sees_public(&self) -> bool {
        self.rooms.has_assigned_audiences()
    }

    fn is_shut_out<'v>(
        &'v self,
        viewer: &'v Viewer,
        filters: &'v [Filter],
    ) -> BoxFuture<'v, Result<bool, Error>> {
        let is_shut_out = || filters.iter().all(|filter| self.is_denied(viewer, filter));
        Box::pin(async move {
            if !is_shut_out() {
                return Ok(false);
            }
            // The client may just have joined on another node.
            self.rooms.read(&viewer.node).await?;
            Ok(is_shut_out())
        })
    }

    fn admits(&self, node: &Node, event: &Event) -> Option<Result<(), PrefixedReason>> {
        admission::decide(&self.rooms, node, event)
    }

    fn admits_reply<'v>(
        &'v self,
        node: &'v Node,
        event: &'v Event,
        now: Option<i64>,
    ) -> BoxFuture<'v, Result<(), AdmissionError>> {
        Box::pin(async move {
            if replies::may_be_room_reply(node, event) {
                replies::decide(node, event, now).await?;
            }
            Ok(())
        })
    }

    fn has_held_replies(&self) -> bool {
        self.rooms.held_authors.has_any()
    }

    fn has_private_rooms(&self) -> bool {
        self.rooms.has_private()
    }

    fn private_room_count(&self) -> usize {
        self.rooms.private_count()
    }

    fn may_gain_by_auth(&self, viewer: &Viewer, filter: &Filter) -> bool {
        let names_lists = filter
            .kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().any(|kind| ROOM_LISTS.contains(kind)));
        self.is_needed(viewer) && viewer.keys.is_empty() && (names_lists || rooms_asked_for(filter).is_some())
    }
}
