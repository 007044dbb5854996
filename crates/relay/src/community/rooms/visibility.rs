//! Decides which events of rooms a reader sees (RELAY-58), and which events from other relays may enter a room.
//!
//! `sees` is the authority, and checks every event that a reader gets. `reach` only narrows the index scans, so it may
//! include too much, but must include everything that `sees` allows.
//!
//! # Terms
//!
//! - A *room* is what NIP-29 calls a group. Only members read a *private* room, or see that a *hidden* one exists. A
//!   key's `Rank` in a room ascends from `Stranger`, which everybody has, over `Member` and `Moderator` to `Admin`.
//! - An event's *audience* is the room under which the store files it: the room in its `h` tag, or else the room of the
//!   event that it replies to (*answers*). An event without an audience is *public*.
//! - A reply is *held*, so that only its author can read it, while its parent is missing and may belong to a private
//!   room. Its audience is `HELD`.
//! - A *sealed* deletion request, whose audience is `SEALED`, is also read only by its author.
//! - A `Viewer` is a reader with its authenticated keys. Its `is_host` is true if this relay has rooms switched on, and
//!   its `guest_of` has the rooms that it reads like a member, whatever its keys.
//! - A *record* is an event in which the relay stores a change of its rooms. A *list* is a replaceable event in which
//!   it describes a room to clients, such as its metadata or members. Both are signed with the relay's `own_key`.
//!
//! Two kinds are public even with an `h` tag: `GROUP_MESSAGE`, whose tag names an encrypted group instead of a room,
//! and `VANISH` (NIP-62).

use std::sync::Arc;

use esker_events_api::{
    BoxFuture, Error,
    audience::{Among, Name, Reach, held::HELD, sealed::SEALED},
};
use esker_nostr::{Canonical, Event, EventFields, Filter, SortedList, kind};
use tokio::sync::watch;

use super::{Flag, Rank, Request, Room, Rooms, answers, handler::RoomHandler, room_of};
use crate::{
    handlers::{CLIENTS_ONLY, Handler as _},
    kinds::{REPORT, ROOM_CONTROL, ROOM_LISTS, ROOM_METADATA, ROOM_RECORD},
    node::{AdmissionError, Node, Viewer, VisibilityRule},
    reason::PrefixedReason,
    settings::{Operator, Settings, has, is_withdrawal},
};

/// With more readable rooms than this, a filter that has authors or tags finds its events faster by those
/// than by the rooms.
const MANY_ROOMS: usize = 32;

/// The relay's rule for which events readers see, and which events from other relays enter a room.
///
/// `self.0` is the state of all rooms, as built from the records. `self.0.ask(id, question)` calls `question` with the
/// room, or with `None` if it is unknown. While the state is behind the store, `ask` returns `false` instead.
pub(crate) struct RoomVisibility(pub(crate) Arc<Rooms>);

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
        || is_any(viewer, Settings::is_admin)
}

/// Returns `true` if any of a viewer's keys passes a test, such as [`Settings::is_admin`].
fn is_any(viewer: &Viewer, is: fn(&Settings, Operator) -> bool) -> bool {
    viewer
        .keys
        .iter()
        .any(|key| is(&viewer.node.settings(), Operator::Key(*key)))
}

/// The rank that a viewer needs for an event of a room. `None` if nobody sees it.
fn rank_to_read(viewer: &Viewer, room: &Room, event: Canonical<'_>) -> Option<Rank> {
    let needed = room.rank_to_read(&event, &viewer.keys)?;
    // Reports usually need a room's moderator. Those who moderate for the whole relay need only the rank that reads the
    // room's ordinary events (`readers`).
    if event.kind() == REPORT && (viewer.reads_reports || is_any(viewer, Settings::is_operator)) {
        return Some(needed.min(room.readers()));
    }

    // An *early* reply arrived before its parent, so the room's rules could not refuse it. If the room would not have
    // accepted it (`took`), only moderators see it (RELAY-117). Two cases are exempt: the reply is from before the room
    // was made for events that were already stored (`adopted_at`), or its author is an admin of the relay.
    let is_unwelcome = event.is_early()
        && !room.took(&event)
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
        viewer.is_host || self.0.has_records() || self.0.held_authors.has_any()
    }

    /// Returns `true` if a viewer sees an event as part of the room `id`.
    fn sees_in(&self, viewer: &Viewer, id: &str, event: Canonical<'_>) -> bool {
        if id == HELD || id == SEALED {
            return viewer.keys.contains(&event.pubkey());
        }
        self.0.ask(id, |room| match room {
            Some(room) => {
                rank_to_read(viewer, room, event).is_some_and(|needed| has_rank(viewer, id, room, needed))
            }
            // A relay that hosts rooms hides the events of a room that it does not know.
            None => !viewer.is_host,
        })
    }

    /// Returns `true` if a filter asks only for rooms that are *closed* to this reader, who may be told so instead of
    /// getting an empty result. This is unrelated to NIP-29's flag `closed`.
    ///
    /// A private room is closed to readers who are not members. But the result must not tell a hidden private room from
    /// a room that does not exist. So both count as closed for an anonymous reader, and neither does for a reader with
    /// a key.
    fn is_closed(&self, viewer: &Viewer, filter: &Filter) -> bool {
        // A filter with a `p` tag is never closed, because a former member may still find the events about their
        // own key.
        let Some(ids) = rooms_of(filter).filter(|ids| !ids.is_empty() && named(filter, 'p').is_none()) else {
            return false;
        };

        let is_anonymous = viewer.keys.is_empty() && viewer.is_host;
        // A deleted or damaged room counts as one that does not exist.
        let is_shut = |id: &str, room: Option<&Room>| match room
            .filter(|room| !room.about.is_deleted && !room.is_damaged)
        {
            None => is_anonymous,
            Some(room) if room.is(Flag::Hidden) => is_anonymous && room.is(Flag::Private),
            Some(room) => room.is(Flag::Private) && !has_rank(viewer, id, room, Rank::Member),
        };
        self.is_needed(viewer) && ids.iter().all(|id| self.0.ask(id, |room| is_shut(id, room)))
    }
}

/// Returns the values that a filter demands of a tag.
fn named(filter: &Filter, name: char) -> Option<&SortedList<Box<str>>> {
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
fn rooms_of(filter: &Filter) -> Option<&SortedList<Box<str>>> {
    match &filter.kinds {
        Some(kinds) if has(kinds, &kind::GROUP_MESSAGE) || has(kinds, &ROOM_METADATA) => None,
        Some(kinds) if kinds.iter().all(|kind| ROOM_LISTS.contains(kind)) => named(filter, 'd'),
        _ => named(filter, 'h'),
    }
}

impl VisibilityRule for RoomVisibility {
    fn is_active(&self, settings: &Settings) -> bool {
        self.0.is_active(settings)
    }

    fn has_rooms(&self, settings: &Settings) -> bool {
        self.0.are_in_use(settings)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.news.subscribe()
    }

    /// Waits until the rooms' state includes every commit up to an offset of the change log.
    fn catch_up<'v>(&'v self, viewer: &'v Viewer, offset: i64) -> BoxFuture<'v, Result<(), Error>> {
        Box::pin(async move {
            if self.is_needed(viewer) {
                self.0.catch_up(&viewer.node, offset).await?;
            }
            Ok(())
        })
    }

    fn sees(&self, viewer: &Viewer, event: Canonical<'_>) -> bool {
        if !self.is_needed(viewer) && !self.0.reserved.has_any() {
            return true;
        }
        match event.kind() {
            ROOM_RECORD => false,
            kind::GROUP_MESSAGE | kind::VANISH => true,
            // One of the relay's own lists. Its `d` tag (`identifier`) is the id of its room.
            kind if ROOM_LISTS.contains(&kind) && self.0.own_key.get() == Some(&event.pubkey()) => {
                self.sees_in(viewer, &event.identifier(), event)
            }
            // A relay that hosts rooms shows only its own lists.
            kind if ROOM_LISTS.contains(&kind) && viewer.is_host => false,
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

    /// Returns the parts of the index that a scan for this filter must cover: whether the public events, and which of
    /// the events with an audience. The index has the latter under a `Name`, such as that of their room.
    fn reach(&self, viewer: &Viewer, filter: &Filter) -> Reach {
        // Nothing is narrowed for a viewer who may read beyond its own rooms, or until all stored events have been
        // filed under their audiences (`are_assigned`).
        let reads_all = !viewer.is_host || !viewer.guest_of.is_empty() || is_any(viewer, Settings::is_admin);
        if reads_all || !self.0.are_assigned() {
            return Reach::ALL;
        }

        // `asked` has the rooms that the filter names. Such a filter matches public events only of the two kinds that
        // are public despite an `h` tag.
        let kinds = filter.kinds.as_deref();
        let asked = named(filter, 'h');
        let public = asked.is_none()
            || kinds.is_none_or(|kinds| {
                [kind::GROUP_MESSAGE, kind::VANISH]
                    .iter()
                    .any(|kind| kinds.contains(kind))
            });

        // `names` has the readable rooms that the filter can match. It is `None` if they are more than `MANY_ROOMS` and
        // the filter is *selective*: it has authors or other tags, by which its events are found faster.
        let is_selective = filter.authors.is_some() || asked.is_none() && !filter.tags.is_empty();
        let names = self.0.readable_by(&viewer.keys, |ids| {
            let ids = ids
                .filter(|id| asked.is_none_or(|asked| asked.binary_search_by(|own| (**own).cmp(id)).is_ok()));
            let names = ids
                .enumerate()
                .map(|(number, id)| (number < MANY_ROOMS || !is_selective).then(|| Name::Room(id).into()));
            names.collect::<Option<SortedList<Box<str>>>>()
        });

        // Naming the rooms gains nothing if the filter has ids, or asks only for readable rooms. The scan then covers
        // all audiences, and `sees` removes what the viewer may not read.
        let is_narrower = |names: &SortedList<_>| {
            filter.ids.is_none() && asked.is_none_or(|asked| asked.len() > names.len())
        };
        let Some(names) = names.filter(is_narrower) else {
            return Reach::new(public, Among::Everything);
        };

        // Beyond the readable rooms, a reader sees three things: the events about their own keys (`Name::Person`), the
        // rooms' metadata, and their own held replies and sealed requests. Each is added only if the filter can match it. The metadata is
        // signed by the relay, and neither it nor a held reply has an `h` tag.
        let own_key = self.0.own_key.get().filter(|_| self.0.has_records());
        let is_by_relay =
            own_key.is_some_and(|own| filter.authors.as_ref().is_none_or(|authors| has(authors, own)));
        let metadata = (is_by_relay && asked.is_none()).then_some(Name::Metadata);
        let has_held = asked.is_none() && self.0.held_authors.has_one_of(&viewer.keys);
        let others = viewer.keys.iter().copied().map(Name::Person).chain(metadata);
        let others = others.chain(has_held.then_some(Name::Room(HELD)));
        let has_sealed = self.0.reserved.has_sealed()
            && !viewer.keys.is_empty()
            && kinds.is_none_or(|kinds| kinds.contains(&kind::DELETION));
        let others = others.chain(has_sealed.then_some(Name::Room(SEALED)));
        let others = others.filter(|name| name.may_have(kinds)).map(Into::into);

        let names: SortedList<_> = names.iter().cloned().chain(others).collect();
        Reach::new(
            public,
            if names.is_empty() {
                Among::Nothing
            } else {
                Among::Named(names)
            },
        )
    }

    /// Returns `true` if every viewer sees all public events. That holds once all stored events of rooms have their
    /// audiences.
    fn sees_public(&self) -> bool {
        self.0.are_assigned()
    }

    /// Returns `true` if all filters ask only for rooms that are closed to the viewer.
    fn is_shut_out<'v>(
        &'v self,
        viewer: &'v Viewer,
        filters: &'v [Filter],
    ) -> BoxFuture<'v, Result<bool, Error>> {
        let is_shut_out = || filters.iter().all(|filter| self.is_closed(viewer, filter));
        Box::pin(async move {
            if !is_shut_out() {
                return Ok(false);
            }
            // The client may just have joined on another node.
            self.0.read(&viewer.node).await?;
            Ok(is_shut_out())
        })
    }

    /// Decides about an event from another relay as for a client's, whatever its age. Returns `None` if rooms do
    /// not concern the event.
    fn admits(&self, node: &Node, event: &Event) -> Option<Result<(), PrefixedReason>> {
        let settings = node.settings();
        let kind = event.kind();
        // Rooms do not restrict deletion requests (NIP-09) and requests to vanish, or events that `RoomHandler`, which
        // handles the events that clients send to rooms, would not take.
        if is_withdrawal(kind) || kind != ROOM_RECORD && !RoomHandler.wants(node, event) {
            return None;
        }

        // The kinds that change a room are accepted only from clients. From another relay, they arrive in an unknown
        // order, and could contradict the state. With rooms switched off, no event of a room is accepted.
        if kind == ROOM_RECORD || ROOM_CONTROL.contains(&kind) || !settings.rules.has_rooms {
            return Some(Err(PrefixedReason::blocked(CLIENTS_ONLY)));
        }
        if room_of(event).is_some_and(|id| self.0.get(id).is_none()) {
            return Some(Err(PrefixedReason::blocked(
                "this relay lacks the event's room; `esker room move-in` makes it",
            )));
        }

        // The event's own time stands in for `now`, so that its age does not count.
        let request = Request {
            event,
            rooms: &|id| self.0.get(id),
            is_operator: settings.is_admin(Operator::Key(event.pubkey())),
            keeps_private: true,
            max_age: settings.rules.room_max_age_secs,
            targets: &[],
            now: event.created_at(),
        };
        Some(request.decide().map(drop))
    }

    /// Decides about an event that names no room, by the room of the event that it answers. `now` is `None` for an
    /// event from another relay.
    fn admits_answer<'v>(
        &'v self,
        node: &'v Node,
        event: &'v Event,
        now: Option<i64>,
    ) -> BoxFuture<'v, Result<(), AdmissionError>> {
        Box::pin(async move {
            if answers::may_answer(node, event) {
                answers::decide(node, event, now).await?;
            }
            Ok(())
        })
    }

    fn has_held_replies(&self) -> bool {
        self.0.held_authors.has_any()
    }

    fn has_private_rooms(&self) -> bool {
        self.0.has_private()
    }

    fn private_room_count(&self) -> usize {
        self.0.private_count()
    }

    /// True if an anonymous viewer might see more of what a filter asks for after authenticating.
    fn may_gain_by_auth(&self, viewer: &Viewer, filter: &Filter) -> bool {
        let names_lists = filter
            .kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().any(|kind| ROOM_LISTS.contains(kind)));
        self.is_needed(viewer) && viewer.keys.is_empty() && (names_lists || rooms_of(filter).is_some())
    }
}
