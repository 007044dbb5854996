//! Decides to which room each event of an inserted batch belongs (STORE-A01 to A03, A06).
//!
//! A child can arrive before its parent, which is called its *target* here. Such a child is *early*, and the room's
//! rules have not checked it. So a new event can also [move](Moved) stored children, and their children, into its room.
//!
//! A caller can [mark](super::held::mark) a reply, which asks the store to hold it if a target is missing. The mark is
//! the audience [`HELD`] itself, so [`is_held`] means "marked" for an event of the batch, and "held" for a stored one.
//!
//! [`Assignment`] does no I/O. An engine drives it in the transaction of the insert:
//!
//! 1. [`Assignment::new`] assigns the rooms that the batch's events name themselves.
//! 2. The engine looks up the [`targets`](Assignment::targets), and passes them to
//!    [`add_targets`](Assignment::add_targets).
//! 3. It passes the stored events that are known to lack their audience ([`PendingMoves`]) to
//!    [`plan_moves`](Assignment::plan_moves).
//! 4. It looks up the stored events with the [`next_child_tags`](Assignment::next_child_tags), and passes
//!    them to `plan_moves` too. This repeats, one level of replies at a time, until no tag is left.
//! 5. [`finish`](Assignment::finish) returns the stored events to move, and the batch with its audiences.
//!
//! # Invariants
//!
//! - An event that has a room never changes it. Only public events and held replies move.
//! - Rooms are decided before holds, so a reply is held only if no target gives it a room.
//! - A stored event moves at most once, and the moves keep the order of the offsets.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    mem::{replace, take},
    sync::Arc,
};

use esker_nostr::{Canonical, Event, EventFields as _, EventId};

use super::{
    Half, PendingMoves,
    held::{HELD, Parents, is_held, is_unassigned},
    own, parent_references, references, targets, withdrawn,
};
use crate::Targets;

/// A tag by which a child names a target, such as `('e', id)` or `('A', address)`.
pub(super) type Reference = (char, String);

/// Whether an event is known to have arrived before the target from which it inherits its room.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    InOrder,
    Early,
}

/// The audiences of one batch, and the moves of stored events that the batch causes.
#[derive(Default)]
pub struct Assignment {
    /// The events to insert. Each is replaced by a copy when its audience changes. The batch is empty if the engine
    /// only carries out `PendingMoves`.
    batch: Vec<Arc<Event>>,
    /// The indexes of the batch's events that have no room yet, by the ids and addresses of their targets.
    batch_children: HashMap<String, Vec<usize>>,
    /// The room of each id and address that is known to have one. It is `HELD` for a reply that this batch holds.
    rooms: HashMap<String, String>,
    /// The references that have got a room, and whose stored children the engine has not looked up yet.
    children_to_look_up: Vec<Reference>,
    /// The planned moves, by the offsets of the stored events.
    moved: BTreeMap<i64, Moved>,
    /// `None` if the batch has no marked reply, and once the holds are decided.
    existing_targets: Option<Parents>,
    /// The stored targets that are held replies.
    held_targets: Vec<Reference>,
    /// The held replies that become public, unless they get a room.
    released: HashSet<EventId>,
    has_decided_holds: bool,
}

/// A stored event whose audience changes. An engine removes it and adds it again.
#[derive(Debug)]
#[non_exhaustive]
pub struct Moved {
    /// The offset at which the event is stored.
    pub offset: i64,
    /// The event as it is stored.
    pub from: Arc<Event>,
    /// The event with its new audience.
    pub to: Arc<Event>,
}

impl Assignment {
    /// Returns `true` if the batch forces a store to start assigning audiences, because its events come from
    /// a store that does.
    pub fn is_needed(batch: &[Arc<Event>]) -> bool {
        batch.iter().any(|event| event.room().is_some())
    }

    /// Assigns the rooms that the batch's events name, or bring from another store.
    ///
    /// From `pending`, it takes the held replies to release, and the targets whose rooms are known.
    pub fn new(batch: &[Arc<Event>], pending: &PendingMoves) -> Self {
        let mut assignment = Self {
            batch: batch.to_vec(),
            existing_targets: batch.iter().any(|event| is_held(event)).then(Parents::default),
            released: pending.released.iter().copied().collect(),
            ..Self::default()
        };

        for (index, event) in batch.iter().enumerate().filter(|(_, event)| is_unassigned(event)) {
            for (_, value) in parent_references(event) {
                assignment
                    .batch_children
                    .entry(value.to_owned())
                    .or_default()
                    .push(index);
            }
        }

        // Assign the rooms that events bring or name, and pass them on to their children.
        for (index, event) in batch.iter().enumerate() {
            if let Some(room) = event.room().or_else(|| own(event)).filter(|_| !is_held(event)) {
                let references = assignment.assign_one(index, room, Arrival::InOrder);
                assignment.propagate(references, room);
            }
        }

        // These parents are not in the batch, but their rooms are known.
        for (tag, room) in &pending.parents {
            assignment.propagate(vec![tag.clone()], room);
        }
        assignment
    }

    /// Returns the events to look up: the targets of the batch, and its marked replies, which may be
    /// duplicates.
    pub fn targets(&self) -> Targets {
        let events = self.batch.iter().map(|event| &**event);
        let mut targets = targets(events.clone().filter(|event| is_unassigned(event)));
        targets
            .ids
            .extend(events.filter(|event| is_held(event)).map(Event::id));

        targets.ids.sort_unstable();
        targets.ids.dedup();
        targets
    }

    /// Returns `true` if [`add_targets`](Self::add_targets) also needs the targets that have no audience.
    pub fn needs_public_targets(&self) -> bool {
        self.existing_targets.is_some()
    }

    /// Takes the result of looking up `targets`: the stored events, and the id and former room of each target that was
    /// deleted from a room, in any order. Their children in the batch inherit those rooms.
    pub fn add_targets(&mut self, stored: &[Arc<Event>], removed: Vec<(EventId, String)>) {
        // Note for `decide_holds` which targets are held, and which are present.
        for event in stored {
            if is_held(event) {
                self.held_targets.extend(references(event));
            } else if let Some(present) = &mut self.existing_targets {
                present.add(event);
            }
        }

        // Pair the id and the address of each target that has a room with that room.
        let of_stored = stored.iter().filter(|event| !is_held(event));
        let of_stored = of_stored.filter_map(|event| Some((event, event.room()?)));
        let of_stored = of_stored.flat_map(|(event, room)| {
            references(event)
                .into_iter()
                .map(|(_, value)| (value, room.to_owned()))
        });
        let of_removed = removed.into_iter().map(|(id, room)| (id.to_string(), room));

        // The stored events come last, so a stored event's room overrides that of an earlier removal.
        for (value, room) in of_removed.chain(of_stored).collect::<BTreeMap<_, _>>() {
            // The target arrived before this batch, so its direct children are not early.
            let references = self.assign_children(&value, &room, Arrival::InOrder);
            self.propagate(references, &room);
            self.rooms.entry(value).or_insert(room);
        }
    }

    /// Adds the missing targets that were public when they were removed. A marked reply does not wait for
    /// them (STORE-A02). An engine looks them up only if the batch [needs public
    /// targets](Self::needs_public_targets).
    pub fn add_removed_public_targets(&mut self, ids: Vec<EventId>) {
        if let Some(present) = &mut self.existing_targets {
            present.add_removed(ids);
        }
    }

    /// Returns the tags whose stored events the engine must pass to [`plan_moves`](Self::plan_moves) next. An
    /// empty list ends the search.
    pub fn next_child_tags(&mut self) -> Vec<Reference> {
        // Rooms come first, so that a reply is held only if no parent gives it a room.
        if self.children_to_look_up.is_empty() && !replace(&mut self.has_decided_holds, true) {
            self.decide_holds();
        }
        take(&mut self.children_to_look_up)
    }

    /// Returns the lowest indexed time at which to look for the stored children with a tag of this name.
    ///
    /// A search by id (`e`, `E`) covers both [halves](Half), so that it finds held replies. A search by address covers
    /// only the public half, because the other one also has all children of earlier versions of the target. The held
    /// replies that it misses are left to [`settle`](super::held::settle), which runs later.
    pub fn children_since(name: char) -> i64 {
        let half = if matches!(name, 'e' | 'E') {
            Half::Whole
        } else {
            Half::Public
        };
        // The start of the half's whole range of times.
        half.times(i64::MIN, i64::MAX).0
    }

    /// Holds the marked replies that lack a parent, and the children of held replies (STORE-A06).
    fn decide_holds(&mut self) {
        let mut references = match self.existing_targets.take() {
            Some(existing) => self.hold_or_publish_marked(existing),
            None => Vec::new(),
        };

        // The batch's children of stored, held replies are held too.
        for (_, value) in take(&mut self.held_targets) {
            references.extend(self.assign_children(&value, HELD, Arrival::Early));
        }
        self.propagate(references, HELD);
    }

    /// Holds each marked reply that lacks a target, and makes the others public. Returns the references of the held
    /// ones, whose children are held with them.
    fn hold_or_publish_marked(&mut self, mut existing: Parents) -> Vec<Reference> {
        // A marked reply that is stored already, and not held, is a duplicate and changes nothing. Remove its mark,
        // or the children of the stored reply would be held.
        for event in &mut self.batch {
            if is_held(event) && existing.has(event) {
                *event = Arc::new(event.to_public());
            }
        }

        for event in &self.batch {
            existing.add(event);
        }

        let mut held = Vec::new();
        for event in self.batch.iter_mut().filter(|event| is_held(event)) {
            *event = Arc::new(if existing.has_all_of(event) {
                event.to_public()
            } else {
                held.extend(references(event));
                let is_early = true;
                event.with_audience(HELD, None, is_early)
            });
        }
        held
    }

    /// Plans a move for each of these stored events that names a room, has a parent in a room, or is
    /// released. Each event comes with its offset.
    pub fn plan_moves(&mut self, mut stored: Vec<(i64, Arc<Event>)>) {
        stored.sort_unstable_by_key(|(offset, _)| *offset);
        for (offset, from) in stored {
            if !is_unassigned(&from) || self.moved.contains_key(&offset) {
                continue;
            }

            let was_held = is_held(&from);
            let inherited =
                || parent_references(&from).find_map(|(_, value)| Some(&**self.rooms.get(value)?));
            let room = own(&from).or_else(inherited).map(str::to_owned);

            let to = match room {
                // The event gets a room or becomes held. A reply that is held already and would stay so does not
                // move.
                Some(room) if !was_held || room != HELD => {
                    self.propagate(references(&from), &room);
                    Arc::new(self.moved_copy(&from, offset, &room))
                }
                None if was_held && self.released.contains(&from.id()) => Arc::new(from.to_public()),
                _ => continue,
            };
            self.moved.insert(offset, Moved { offset, from, to });
        }
    }

    /// Returns the event that is stored at `offset`, as it will be stored in `room`.
    fn moved_copy(&self, stored: &Event, offset: i64, room: &str) -> Event {
        let was_held = is_held(stored);
        // A held reply is always early. Another event is early if it inherits the room because of this batch, since it
        // was stored before its target. With an empty batch, no target is new.
        let is_early = was_held || own(stored).is_none() && !self.batch.is_empty();

        // A move stores the event at a new offset. Hooks, which turn new events into jobs, use the former offset to
        // skip an event that they have seen. They do not see held replies, so the offset of a held reply does not
        // count.
        let former_offset = if was_held {
            stored.former_offset()
        } else {
            Some(offset)
        };
        stored.with_audience(room, former_offset, is_early)
    }

    /// Returns the stored events to move, and the batch with its audiences. The moves must be applied first.
    pub fn finish(mut self) -> (Vec<Moved>, Vec<Arc<Event>>) {
        for event in self.batch.iter_mut().filter(|event| event.room().is_none()) {
            // A deletion request belongs to a room only if all the events that it deletes are in that same room.
            let rooms: Vec<_> = withdrawn(event).map(|(_, value)| self.rooms.get(value)).collect();
            if let [Some(room), ..] = rooms[..]
                && room != HELD
                && rooms.iter().all(|other| *other == Some(room))
            {
                let is_early = false;
                *event = Arc::new(event.with_audience(room, None, is_early));
            }
        }

        (self.moved.into_values().collect(), self.batch)
    }

    /// Sets the audience of one event of the batch, and returns that event's references. An event that another store
    /// has recorded as early stays early.
    fn assign_one(&mut self, index: usize, room: &str, arrival: Arrival) -> Vec<Reference> {
        let is_early = arrival == Arrival::Early || Canonical::new(self.batch[index].stored()).is_early();
        self.batch[index] = Arc::new(self.batch[index].with_audience(room, None, is_early));
        references(&self.batch[index])
    }

    /// Sets the audience of the batch's unassigned children of the id or address `target`, and returns their
    /// references.
    fn assign_children(&mut self, target: &str, room: &str, arrival: Arrival) -> Vec<Reference> {
        let mut references = Vec::new();
        for index in self.batch_children.remove(target).unwrap_or_default() {
            if is_unassigned(&self.batch[index]) {
                references.extend(self.assign_one(index, room, arrival));
            }
        }
        references
    }

    /// Passes a room on from some references to their children in the batch, at any depth. It also queues each
    /// reference for the lookup of its stored children.
    fn propagate(&mut self, mut references: Vec<Reference>, room: &str) {
        while let Some((name, value)) = references.pop() {
            references.extend(self.assign_children(&value, room, Arrival::Early));
            self.rooms.entry(value.clone()).or_insert_with(|| room.to_owned());
            self.children_to_look_up.push((name, value));
        }
    }
}
