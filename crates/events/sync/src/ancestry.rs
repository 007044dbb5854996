//! Follows downloaded replies up their threads, to find those that may belong to a room (RELAY-194).
//!
//! A reply to an event of a private room need not name the room, so a sync from another relay could publish it by
//! mistake. A stored parent does not prove its reply public, because the thread's room may have become private since.
//! An event is certainly outside rooms only if all its ancestors are known, and none of them is in a room.
//!
//! The sync can mark a doubtful reply. If its parent is missing, the store then holds it. Otherwise the reply gets its
//! parent's room, or becomes public. [`Ancestry::exposes`] tells whether readers who are in no room could read it
//! despite the mark.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Address, Error, EventStore, Pager, Query, Targets,
    audience::{self, Reach},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};

/// The most steps from a reply to the start of its thread. A deeper reply may belong to a room.
const MAX_DEPTH: usize = 64;
/// The most references that one batch follows beyond its direct parents.
const MAX_REFERENCES: usize = 50_000;
/// The most ids, and the most addresses, that one query looks up.
pub(crate) const IDS_AT_ONCE: usize = 500;
pub(crate) const ADDRESSES_AT_ONCE: usize = 50;

/// Returns `true` if some readers can read an event once it is stored here.
pub type ExposureTest = Arc<dyn Fn(&Event) -> bool + Send + Sync>;

/// A batch of received events, and their stored ancestors.
#[derive(Default)]
pub(crate) struct Ancestry {
    /// The parents of each event. An event that is known to be in a room has no entry, and so never counts as outside
    /// rooms.
    parents: HashMap<EventId, Targets>,
    /// The id of the version at each address.
    versions: HashMap<Address, EventId>,
    /// The room of each stored ancestor that has one.
    rooms: HashMap<EventId, String>,
    /// The stored ancestors that strangers can read.
    readable: HashSet<EventId>,
    /// The direct parents that were public here until they were removed.
    removed_in_public: HashSet<EventId>,
    /// The events whose ancestors are all known and outside rooms.
    outside_rooms: HashSet<EventId>,
}

impl Ancestry {
    /// Reads the stored ancestors of a batch, level by level, and works out which events are outside rooms.
    pub(crate) async fn load(
        store: &dyn EventStore,
        events: &[Arc<Event>],
        is_exposed: &ExposureTest,
    ) -> Result<Self, Error> {
        let mut ancestry = Self::default();
        // The ids that need no further query, because they are in the batch or were looked up already.
        let mut requested = HashSet::new();
        let mut ids = Vec::new();
        let mut addresses = BTreeSet::new();
        for event in events {
            ancestry.add(event);
            requested.insert(event.id());
            let parents = parents_of(event);
            ids.extend(parents.ids);
            addresses.extend(parents.addresses);
        }
        ancestry.removed_in_public = removed_in_public(store, ids.clone()).await?;

        let filters: Vec<Filter> = addresses.iter().map(filter_for).collect();
        for chunk in filters.chunks(ADDRESSES_AT_ONCE) {
            ancestry.read(store, chunk.to_vec(), is_exposed).await?;
        }

        // Each round reads one level of ancestors by id. A thread that exceeds a limit stays incomplete, so its replies
        // do not count as outside rooms.
        let mut references = 0;
        for _ in 0..MAX_DEPTH {
            ids.retain(|id| requested.insert(*id));
            let mut next = Vec::new();
            for chunk in ids.chunks(IDS_AT_ONCE) {
                let filter = Filter::default().ids(chunk.to_vec());
                next.extend(ancestry.read(store, vec![filter], is_exposed).await?);
            }
            references += next.len();
            if next.is_empty() || references > MAX_REFERENCES {
                break;
            }
            ids = next;
        }

        ancestry.find_events_outside_rooms();
        Ok(ancestry)
    }

    /// Adds the stored events that match, and returns the ids of their parents.
    async fn read(
        &mut self,
        store: &dyn EventStore,
        filters: Vec<Filter>,
        is_exposed: &ExposureTest,
    ) -> Result<Vec<EventId>, Error> {
        let reach = Reach::ALL.for_each(&filters);
        let read_page = |query| audience::page(store, query, Arc::clone(&reach));
        let mut pager = Pager::unbudgeted(Query::new(filters));

        let mut parent_ids = Vec::new();
        while let Some(page) = pager.read(read_page).await? {
            for event in page.events.into_iter().flat_map(Event::from_canonical) {
                self.add(&event);
                if let Some(room) = audience::remembered(&event) {
                    self.rooms.insert(event.id(), room.to_owned());
                }
                if is_exposed(&event) {
                    self.readable.insert(event.id());
                }
                if let Some(parents) = self.parents.get(&event.id()) {
                    parent_ids.extend_from_slice(&parents.ids);
                }
            }
        }
        Ok(parent_ids)
    }

    /// Records an event's address, and its parents unless it belongs to a room.
    fn add(&mut self, event: &Event) {
        if let Some(address) = Address::of(event) {
            self.versions.insert(address, event.id());
        }
        if event.room().is_none() && !names_room(event) {
            self.parents.insert(event.id(), parents_of(event));
        }
    }

    fn find_events_outside_rooms(&mut self) {
        for _ in 0..=MAX_DEPTH {
            let mut found = Vec::new();
            for (id, parents) in &self.parents {
                if !self.is_outside_rooms(*id) && self.are_outside_rooms(parents) {
                    found.push(*id);
                }
            }
            if found.is_empty() {
                break;
            }
            self.outside_rooms.extend(found);
        }
    }

    /// Returns `true` if all these parents are known to be outside rooms. An address counts only if the reply also
    /// names the stored version by id, because the other relay may have a newer version in a room.
    fn are_outside_rooms(&self, parents: &Targets) -> bool {
        parents.ids.iter().all(|id| self.is_outside_rooms(*id))
            && parents.addresses.iter().all(|address| {
                self.versions
                    .get(address)
                    .is_some_and(|id| parents.ids.contains(id))
            })
    }

    pub(crate) fn is_outside_rooms(&self, id: EventId) -> bool {
        self.outside_rooms.contains(&id)
    }

    /// Returns the room that has all targets of a deletion request. Returns `None` if a target is unknown or in no
    /// room, or if their rooms differ.
    pub(crate) fn room_of_targets(&self, request: &Event) -> Option<&str> {
        let Targets { mut ids, addresses } = parents_of(request);
        for address in &addresses {
            ids.push(*self.versions.get(address)?);
        }
        let room = self.rooms.get(ids.first()?)?;
        ids.iter()
            .all(|id| self.rooms.get(id) == Some(room))
            .then_some(room.as_str())
    }

    /// Returns `true` if a received event may belong to a room, and strangers could read it here even if it
    /// were marked as held.
    pub(crate) fn exposes(&self, event: &Event, is_exposed: &ExposureTest) -> bool {
        if names_room(event) {
            return is_exposed(event);
        }

        let Targets { mut ids, addresses } = parents_of(event);
        let parent_count = ids.len() + addresses.len();
        if parent_count == 0 || self.is_outside_rooms(event.id()) {
            return false;
        }
        // A deletion request is never held.
        if event.kind() == kind::DELETION {
            return true;
        }

        ids.extend(addresses.iter().filter_map(|address| self.versions.get(address)));
        // A stored event has no entry in `parents` if it belongs to a room. If strangers can read that event, they can
        // also read the reply, which inherits the room.
        let has_parent_in_open_room = ids
            .iter()
            .any(|id| self.readable.contains(id) && !self.parents.contains_key(id));
        // The reply is also exposed if every parent is readable or was removed in public, because the store does not
        // hold it then (STORE-A06).
        ids.retain(|id| self.readable.contains(id) || self.removed_in_public.contains(id));
        has_parent_in_open_room || ids.len() == parent_count
    }
}

/// Returns those of the `ids` whose events the store has removed while they were public (STORE-A02).
pub(crate) async fn removed_in_public(
    store: &dyn EventStore,
    ids: Vec<EventId>,
) -> Result<HashSet<EventId>, Error> {
    let Some(audiences) = store.audiences().filter(|_| !ids.is_empty()) else {
        return Ok(HashSet::new());
    };
    let mut removed = audiences.removed_in_public(ids).await?;

    // Moving an event into a room also counts as the removal of a public event. Such an event is still stored, and is
    // left out.
    if !removed.is_empty() {
        let mut are_stored = store.contains(removed.clone()).await?.into_iter();
        removed.retain(|_| are_stored.next() == Some(false));
    }
    Ok(removed.into_iter().collect())
}

/// Returns `true` if an event's kind or its `h` tag shows that it belongs to a room.
pub(crate) fn names_room(event: &Event) -> bool {
    match event.kind() {
        // A request to vanish is meant for everybody. The `h` tag of a `GROUP_MESSAGE` names an encrypted group
        // (NIP-EE), which is not a room.
        kind::VANISH | kind::GROUP_MESSAGE => false,
        // The relay's own events about a room, such as its metadata and its members.
        39_000..=39_009 => true,
        _ => event.tags().any(|tag| tag.name() == "h"),
    }
}

/// The events that a reply refers to, or that a deletion request names.
fn parents_of(event: &Event) -> Targets {
    audience::targets([event])
}

/// The filter for the event at an address.
pub(crate) fn filter_for(address: &Address) -> Filter {
    let filter = Filter::default().kinds([address.kind]).authors([address.pubkey]);
    if kind::is_addressable(address.kind) {
        filter.tag('d', [address.identifier.as_str()])
    } else {
        filter
    }
}
