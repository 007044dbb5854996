//! Hides replies whose parent is missing, because that parent may belong to a private room (STORE-A06).
//!
//! A *reply* is any event that has [parents](parent_references), so reactions, zaps and reports are replies too.
//!
//! A caller [marks](mark) a reply before it inserts it, by giving it the reserved audience [`HELD`]. The commit gives
//! the reply its parent's room, or makes it public if all parents are public. If a parent is missing instead, the reply
//! keeps that audience: it is *held*, and only its author can read it.
//!
//! When a public parent arrives later, its commit does not look for held replies, because every public event would pay
//! for that lookup. [`settle`] finds those replies afterwards, and *moves* them: it stores them again with their final
//! audience. To *release* a reply is to move it to the public events.

use std::{collections::HashSet, sync::Arc};

use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::{
    Among, Audiences, Name, PendingMoves, Reach, Reaches, is_reply, own, parent_lookup::take_stored,
    parent_references, references, remembered, targets,
};
use crate::{Address, Error, EventStore, Pager, Query, Targets};

/// The audience of a held reply. It is part of the stored format. It has more than 256 bytes, so no release
/// lets a room have this id.
pub const HELD: &str = concat!(
    "\u{e001}held",
    "----------------------------------------------------------------",
    "----------------------------------------------------------------",
    "----------------------------------------------------------------",
    "----------------------------------------------------------------",
);

/// The kinds that only rooms use: chat messages, threads, and the older replies to both (NIP-29).
const ROOM_KINDS: [&str; 4] = ["9", "10", "11", "12"];

/// The most ids, and the most addresses, that one query looks up.
const IDS_AT_ONCE: usize = 500;
const ADDRESSES_AT_ONCE: usize = 50;

/// Returns `true` for a reply that is held or marked. An event whose own tags name a room is never held, even if they
/// name `HELD`.
pub fn is_held(event: &Event) -> bool {
    event.room() == Some(HELD) && own(event).is_none()
}

/// Returns `true` for an event that can still get a room, because it is public or held.
pub fn is_unassigned(event: &Event) -> bool {
    event.room().is_none() || is_held(event)
}

/// Returns `true` if a `k` or `K` tag says that a parent has a kind that rooms use.
pub fn names_room_kind(event: &Event) -> bool {
    event
        .tags()
        .any(|tag| matches!(tag.indexed(), Some(('k' | 'K', kind)) if ROOM_KINDS.contains(&kind)))
}

/// Asks the store to hold a reply if one of its parents is missing. Other events are returned unchanged.
pub fn mark(event: Arc<Event>) -> Arc<Event> {
    if event.room().is_some() || !is_reply(&event) {
        return event;
    }
    // `None`: the reply was not stored before. `false`: it is not yet known to have arrived before its parent.
    Arc::new(event.with_audience(HELD, None, false))
}

/// Marks a reply if it [names a kind that rooms use](names_room_kind).
pub fn mark_by_kind(event: Arc<Event>) -> Arc<Event> {
    if names_room_kind(&event) {
        mark(event)
    } else {
        event
    }
}

/// A set of events that replies may name.
#[derive(Default)]
pub(super) struct Parents {
    ids: HashSet<EventId>,
    addresses: HashSet<Address>,
    /// The events that were public when they were removed. They count as present, so no reply waits for them.
    removed: HashSet<EventId>,
}

impl Parents {
    pub(super) fn add(&mut self, event: &Event) {
        self.ids.insert(event.id());
        self.addresses.extend(Address::of(event));
    }

    pub(super) fn add_removed(&mut self, ids: Vec<EventId>) {
        self.removed.extend(ids);
    }

    pub(super) fn has(&self, event: &Event) -> bool {
        self.ids.contains(&event.id())
    }

    /// Returns `true` if the set has every parent of a reply.
    pub(super) fn has_all_of(&self, reply: &Event) -> bool {
        let Targets { ids, addresses } = targets([reply]);
        ids.iter()
            .all(|id| self.ids.contains(id) || self.removed.contains(id))
            && addresses.iter().all(|address| self.addresses.contains(address))
    }
}

/// Reads the held replies page by page, the newest first.
pub struct HeldReplies<'s> {
    /// `None` if the store assigns no audiences.
    store: Option<&'s dyn Audiences>,
    pager: Pager,
}

impl<'s> HeldReplies<'s> {
    /// Starts to read the held replies of a store.
    pub async fn find(store: &'s dyn EventStore) -> Result<Self, Error> {
        let store = match store.audiences() {
            Some(audiences) => audiences.are_assigned().await?.then_some(audiences),
            None => None,
        };
        let pager = Pager::unbudgeted(Query::new([Filter::default()]));
        Ok(Self { store, pager })
    }

    /// Returns the next page, or `None` at the end.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Event>>, Error> {
        let Some(store) = self.store else {
            return Ok(None);
        };

        // Look only at the index rows of the audience `HELD`, and at no public event.
        let named = Among::Named([Name::Room(HELD).into()].into_iter().collect());
        let reach: Reaches = [Reach::new(false, named)].into();
        let page = self.pager.read(|query| store.page_within(query, reach)).await?;
        Ok(page.map(|page| {
            let events = page.events.into_iter().flat_map(Event::from_canonical);
            events.filter(is_held).collect()
        }))
    }
}

/// Counts the held replies, up to `max`.
pub async fn count(store: &dyn EventStore, max: u64) -> Result<u64, Error> {
    let mut pages = HeldReplies::find(store).await?;
    let mut count = 0;
    while count < max
        && let Some(replies) = pages.next_page().await?
    {
        count += replies.len() as u64;
    }
    Ok(count.min(max))
}

/// Makes held replies public, although their parents are missing. Ids of other events have no effect.
pub async fn release(store: &dyn EventStore, ids: Vec<EventId>) -> Result<(), Error> {
    let Some(audiences) = store.audiences().filter(|_| !ids.is_empty()) else {
        return Ok(());
    };
    // `ids` selects the events to move, and `released` makes them public.
    let lacking = PendingMoves {
        released: ids.clone(),
        ids,
        parents: Vec::new(),
    };
    audiences.assign(lacking).await
}

/// Moves all held replies whose parents have arrived, and then their own children. Returns the number of
/// replies that stay held.
pub async fn settle(store: &dyn EventStore) -> Result<u64, Error> {
    // A moved reply may be the parent of other held replies, which the next pass then moves. If a pass finds no fewer
    // replies than the previous one, that one has moved nothing, and the work is done.
    let mut before = u64::MAX;
    loop {
        let found = settle_once(store).await?;
        if found == 0 || found >= before {
            return Ok(found);
        }
        before = found;
    }
}

/// One pass of [`settle`]. Returns the number of held replies that it has looked at.
pub async fn settle_once(store: &dyn EventStore) -> Result<u64, Error> {
    let Some(audiences) = store.audiences() else {
        return Ok(0);
    };

    let mut pages = HeldReplies::find(store).await?;
    let mut found = 0;
    while let Some(replies) = pages.next_page().await? {
        found += replies.len() as u64;
        let parents = known_parents(audiences, &replies).await?;
        let moves = due_moves(&replies, parents);
        if !moves.ids.is_empty() {
            audiences.assign(moves).await?;
        }
    }
    Ok(found)
}

/// The parents of some replies that are stored, or were public when they were removed.
#[derive(Default)]
struct KnownParents {
    stored: Vec<Event>,
    removed_in_public: Vec<EventId>,
}

/// Looks up the parents of these replies, a bounded number at a time.
async fn known_parents(store: &dyn Audiences, replies: &[Event]) -> Result<KnownParents, Error> {
    let mut rest = targets(replies);
    let mut parents = KnownParents::default();
    while !rest.ids.is_empty() || !rest.addresses.is_empty() {
        let mut part = Targets {
            ids: rest.ids.split_off(rest.ids.len().saturating_sub(IDS_AT_ONCE)),
            addresses: rest
                .addresses
                .split_off(rest.addresses.len().saturating_sub(ADDRESSES_AT_ONCE)),
        };

        let (stored, _) = take_stored(store, &mut part).await?;
        parents.stored.extend(stored);
        if !part.ids.is_empty() {
            let removed = store.removed_in_public(part.ids).await?;
            parents.removed_in_public.extend(removed);
        }
    }
    Ok(parents)
}

/// Selects the replies that can stop waiting: those with a parent in a room, and those whose parents are all
/// public.
///
/// In the result, `ids` has all of these replies, and `released` those that become public. `parents` maps each tag that
/// names a parent in a room to that room.
fn due_moves(replies: &[Event], parents: KnownParents) -> PendingMoves {
    let mut moves = PendingMoves::default();
    let mut public = Parents::default();
    public.add_removed(parents.removed_in_public);

    // Divide the parents that are not held themselves into `public` and `in_rooms`, which has ids and addresses as tag
    // values.
    let mut in_rooms = HashSet::new();
    for parent in parents.stored.iter().filter(|parent| parent.room() != Some(HELD)) {
        let Some(room) = remembered(parent) else {
            public.add(parent);
            continue;
        };
        for tag in references(parent) {
            in_rooms.insert(tag.1.clone());
            moves.parents.push((tag, room.to_owned()));
        }
    }

    for reply in replies {
        if public.has_all_of(reply) {
            moves.ids.push(reply.id());
            moves.released.push(reply.id());
        } else if parent_references(reply).any(|(_, value)| in_rooms.contains(value)) {
            moves.ids.push(reply.id());
        }
    }
    moves
}
