//! Decides which downloaded events may belong to a private room, by following their threads upwards (RELAY-196). A
//! reply inherits the room of its ancestors.
//!
//! The search first collects the suspects' ancestors level by level, from the batch, the store and the relay. It then
//! spreads "private" down from each event of a room, and from each ancestor that could not be checked.
//!
//! The store alone is not enough. A room's event may arrive after its replies, lie outside the synchronisation's
//! filter, or have been rejected by the local rules.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    mem::take,
    sync::Arc,
};

use esker_events_api::{
    Address, Error as StoreError, EventStore, Pager, Query,
    audience::{self, Reach, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};

use super::InspectionError;
use crate::{
    ancestry::{names_room, removed_in_public},
    refusal::RefusalCause,
    side_reader::{ReadError, SideReader},
};

/// The most levels of ancestors that one batch follows. The ancestors beyond count as private.
const MAX_DEPTH: usize = 1_000;
/// The number of references above which a batch follows no further level. The rest count as private.
const MAX_REFERENCES: usize = 50_000;
/// The most ids or addresses of one lookup.
const LOOKUP_SIZE: usize = 200;

/// The way in which an event names a parent.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Reference {
    Id(EventId),
    /// The kind, author and `d` tag of a replaceable or addressable event, which all its versions share.
    Address(Address),
}

/// The part of some threads that is known so far.
#[derive(Default)]
struct ThreadGraph {
    /// The edges along which "private" spreads: from a parent to its replies, and from an event's id to its address.
    dependents: HashMap<Reference, Vec<Reference>>,
    /// The references that are yet to be looked up.
    pending: Vec<Reference>,
    /// The references whose events were found.
    found: HashSet<Reference>,
    /// The events of rooms, and the references that could not be looked up.
    private: HashSet<Reference>,
    /// Pairs of an event and one of its parents. The event counts as private if it is an orphan: if that parent is not
    /// found.
    required_parents: Vec<(EventId, Reference)>,
    /// True if every orphan counts as private. Otherwise an orphan does so only if its `k` or `K` tag says that its
    /// parent has a kind that rooms use.
    requires_all_parents: bool,
}

/// Removes the events that cannot be private from `suspects`.
///
/// The events of rooms stay, and so do doubtful orphans and the descendants of both. If the relay has events of some
/// room (`has_room_events`), every orphan is doubtful. Otherwise an orphan is doubtful only if its tags say that its
/// parent has a kind that rooms use.
pub(super) async fn remove_ordinary(
    store: &dyn EventStore,
    reader: &mut SideReader,
    batch: &[Arc<Event>],
    suspects: &mut HashSet<EventId>,
    has_room_events: bool,
) -> Result<(), InspectionError> {
    let batch: HashMap<_, _> = batch
        .iter()
        .map(|event| (Reference::Id(event.id()), event))
        .collect();
    let mut graph = ThreadGraph {
        pending: suspects.iter().copied().map(Reference::Id).collect(),
        requires_all_parents: has_room_events,
        ..ThreadGraph::default()
    };

    for _ in 0..=MAX_DEPTH {
        if graph.pending.is_empty() || graph.dependents.len() > MAX_REFERENCES {
            break;
        }
        let level = take(&mut graph.pending);

        // Try the cheapest source first. Each call of `lookups` leaves out the ids that have been found by then.
        for event in level.iter().filter_map(|reference| batch.get(reference)) {
            graph.add(event);
        }
        for lookup in graph.lookups(&level) {
            graph.read_store(store, &lookup).await?;
        }
        for lookup in graph.lookups(&level) {
            graph.read_relay(reader, lookup).await?;
        }
    }

    // A missing parent counts as found if it was public when the store removed it. That is no proof if the relay
    // has events of rooms, because the parent's room may have become private since.
    if !has_room_events {
        let removed = removed_in_public(store, graph.missing_required_parents()).await?;
        graph.found.extend(removed.into_iter().map(Reference::Id));
    }

    let private = graph.into_private();
    suspects.retain(|id| private.contains(&Reference::Id(*id)));
    Ok(())
}

impl ThreadGraph {
    /// Records an event as found. An event that names a room is private. For any other event, the parents are queued.
    fn add(&mut self, event: &Event) {
        let own = Reference::Id(event.id());
        if !self.found.insert(own.clone()) {
            return;
        }
        if let Some(address) = Address::of(event).map(Reference::Address) {
            self.found.insert(address.clone());
            self.dependents.entry(own.clone()).or_default().push(address);
        }
        if names_room(event) {
            self.private.insert(own);
            return;
        }

        let requires_parents = self.requires_all_parents || held::names_room_kind(event);
        let parents = audience::targets([event]);
        let by_id = parents.ids.into_iter().map(Reference::Id);
        let by_address = parents.addresses.into_iter().map(Reference::Address);
        for parent in by_id.chain(by_address) {
            if requires_parents {
                self.required_parents.push((event.id(), parent.clone()));
            }
            // A parent that already has an edge was queued or found before.
            if !self.dependents.contains_key(&parent) {
                self.pending.push(parent.clone());
            }
            self.dependents.entry(parent).or_default().push(own.clone());
        }
    }

    /// Groups the references that need a lookup, so that one filter can express each group: ids together, and addresses
    /// by kind and author. An id that was found is left out. An address is always looked up, because the store and the
    /// relay may have different versions.
    fn lookups(&self, references: &[Reference]) -> Vec<Vec<Reference>> {
        let mut groups: BTreeMap<_, Vec<Reference>> = BTreeMap::new();
        for reference in references {
            let group = match reference {
                Reference::Id(_) if self.found.contains(reference) => continue,
                Reference::Id(_) => None,
                Reference::Address(address) => Some((address.kind, address.pubkey)),
            };
            groups.entry(group).or_default().push(reference.clone());
        }

        let chunks = groups.values().flat_map(|group| group.chunks(LOOKUP_SIZE));
        chunks.map(<[Reference]>::to_vec).collect()
    }

    /// Adds the events that the store has for one group of references, including the events of private rooms.
    async fn read_store(&mut self, store: &dyn EventStore, lookup: &[Reference]) -> Result<(), StoreError> {
        let read_page = |query| audience::page(store, query, [Reach::ALL].into());
        let mut pager = Pager::unbudgeted(Query::new([filter_for(lookup)]));
        while let Some(page) = pager.read(read_page).await? {
            for event in page.events.into_iter().flat_map(Event::from_canonical) {
                self.add(&event);
                // A stored event may have inherited a room that its own tags do not name.
                if event.room().is_some() {
                    self.private.insert(Reference::Id(event.id()));
                }
            }
        }
        Ok(())
    }

    /// Adds the events that the relay has for one group of references. A request that is too large is split. If the
    /// relay refuses for another reason, the references count as private.
    async fn read_relay(
        &mut self,
        reader: &mut SideReader,
        lookup: Vec<Reference>,
    ) -> Result<(), InspectionError> {
        let mut requests = vec![lookup];
        while let Some(mut missing) = requests.pop() {
            let asked = missing.len();
            let filter = filter_for(&missing);
            let mut visit = |event: &Event| {
                let by_id = Reference::Id(event.id());
                let by_address = Address::of(event).map(Reference::Address);
                missing.retain(|reference| *reference != by_id && Some(reference) != by_address.as_ref());
                self.add(event);
            };

            match reader.read(&filter, &mut visit).await {
                // The relay may cap the number of results, so ask again until nothing is missing or a request finds
                // none of the missing events.
                Ok(()) if missing.is_empty() || missing.len() == asked => {}
                Ok(()) => requests.push(missing),
                Err(ReadError::Refused(refusal))
                    if refusal.cause == RefusalCause::Size && missing.len() > 1 =>
                {
                    requests.push(missing.split_off(missing.len() / 2));
                    requests.push(missing);
                }
                Err(ReadError::Refused(_)) => self.private.extend(missing),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the ids of the required parents that were not found. Parents that are named by address are left out.
    fn missing_required_parents(&self) -> Vec<EventId> {
        let parents = self.required_parents.iter();
        parents
            .filter_map(|(_, parent)| match parent {
                Reference::Id(id) if !self.found.contains(parent) => Some(*id),
                _ => None,
            })
            .collect()
    }

    /// Returns all references that may belong to a private room.
    fn into_private(mut self) -> HashSet<Reference> {
        // The starting points are the references that the limits left unexplored, the known private ones, and the
        // orphans that require their parent.
        let mut unvisited = self.pending;
        unvisited.extend(self.private);
        for (id, parent) in self.required_parents {
            if !self.found.contains(&parent) {
                unvisited.push(Reference::Id(id));
            }
        }

        let mut private = HashSet::new();
        while let Some(reference) = unvisited.pop() {
            unvisited.extend(self.dependents.remove(&reference).unwrap_or_default());
            private.insert(reference);
        }
        private
    }
}

/// The filter for some ids, or for some addresses of one kind and author.
fn filter_for(lookup: &[Reference]) -> Filter {
    let mut ids = Vec::new();
    let mut identifiers = Vec::new();
    for reference in lookup {
        match reference {
            Reference::Id(id) => ids.push(*id),
            Reference::Address(address) => identifiers.push(address.identifier.as_str()),
        }
    }

    let Some(Reference::Address(address)) = lookup.first() else {
        return Filter::default().ids(ids);
    };
    let filter = Filter::default().kinds([address.kind]).authors([address.pubkey]);
    if kind::is_addressable(address.kind) {
        filter.tag('d', identifiers)
    } else {
        filter
    }
}
