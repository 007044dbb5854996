//! Decides to which room each event of an inserted batch belongs (STORE-A01 to A03, A06).
//!
//! An event names its room itself, or inherits it from a *target*: the parent that it names in a tag. A child that
//! arrives before its target is *early*, and the room's rules have not checked it. So a new event can also
//! [move](Moved) stored children, and their children, into its room.
//!
//! This module does no I/O. An engine drives it in the transaction of the insert:
//!
//! ```text
//! let lookup = TargetLookup::new(batch, pending);
//! let mut assignment = lookup.resolve(/* what the store has of lookup.targets() */);
//! assignment.plan_moves(/* the stored events that `pending` names */);
//! while let tags @ [_, ..] = assignment.next_child_tags() {     // one level of replies
//!     assignment.plan_moves(/* the stored events with those tags */);
//! }
//! let (moves, batch) = assignment.finish();
//! ```
//!
//! Whenever an event gets a room, `propagate` passes that room to its children in the batch, and queues the lookup of
//! its stored children. A held reply has the pseudo-room [`HELD`], which spreads in the same way (`holds.rs`).
//!
//! # Invariants
//!
//! - An event that has a room never changes it. Only public events and held replies move.
//! - Rooms are decided before holds, so a reply is held only if no target gives it a room.
//! - A stored event moves at most once, and the moves keep the order of the offsets.

mod holds;
mod target_lookup;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    mem::take,
    sync::Arc,
};

use esker_nostr::{Canonical, Event, EventFields as _, EventId};

use self::holds::UndecidedHolds;
pub use self::target_lookup::{FoundTargets, TargetLookup};
use super::{
    Half, PendingMoves,
    held::{HELD, is_held, is_unassigned},
    own, parent_references, references, withdrawn,
};

/// A tag by which a child names a target, such as `('e', id)` or `('A', address)`. [`references`] lists those that can
/// name an event, and [`parent_references`] those that it has.
pub(super) type Reference = (char, String);

/// Whether an event is known to have arrived before the target from which it inherits its room.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    InOrder,
    Early,
}

/// The audiences of one batch, and the moves of stored events that the batch causes. It begins as a [`TargetLookup`].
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
    /// The held replies that become public, unless they get a room.
    released: HashSet<EventId>,
    /// Present from the lookup of the targets until all rooms are decided.
    undecided_holds: Option<UndecidedHolds>,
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
    fn new(batch: &[Arc<Event>], pending: &PendingMoves) -> Self {
        let mut assignment = Self {
            batch: batch.to_vec(),
            batch_children: children_by_target(batch),
            rooms: HashMap::new(),
            children_to_look_up: Vec::new(),
            moved: BTreeMap::new(),
            released: pending.released.iter().copied().collect(),
            undecided_holds: None,
        };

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

    /// Returns the tags whose stored events the engine must pass to [`plan_moves`](Self::plan_moves) next. An
    /// empty list ends the search.
    pub fn next_child_tags(&mut self) -> Vec<Reference> {
        // Rooms come first, so that a reply is held only if no parent gives it a room.
        if self.children_to_look_up.is_empty()
            && let Some(holds) = self.undecided_holds.take()
        {
            self.decide_holds(holds);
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

    /// Plans a move for each of these stored events that names a room, has a parent in a room, or is
    /// released. Each event comes with its offset.
    pub fn plan_moves(&mut self, mut stored: Vec<(i64, Arc<Event>)>) {
        stored.sort_unstable_by_key(|(offset, _)| *offset);
        for (offset, from) in stored {
            if !is_unassigned(&from) || self.moved.contains_key(&offset) {
                continue;
            }

            let was_held = is_held(&from);
            let to = match self.room_of(&from).map(str::to_owned) {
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

    /// The room that an event names itself, or else that of its first target which is known to have one.
    fn room_of<'a>(&'a self, event: &'a Event) -> Option<&'a str> {
        let inherited = || parent_references(event).find_map(|(_, value)| Some(&**self.rooms.get(value)?));
        own(event).or_else(inherited)
    }

    /// Returns the event that is stored at `offset`, as it will be stored in `room`.
    fn moved_copy(&self, stored: &Event, offset: i64, room: &str) -> Event {
        let was_held = is_held(stored);
        // A held reply is always early. Another event is early if it inherits the room because of this batch, since it
        // was stored before its target. With an empty batch, no target is new.
        let inherits_from_batch = own(stored).is_none() && !self.batch.is_empty();
        let is_early = was_held || inherits_from_batch;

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
        self.assign_deletion_requests();
        (self.moved.into_values().collect(), self.batch)
    }

    /// Puts each deletion request of the batch into a room, if all the events that it deletes are in that same room.
    fn assign_deletion_requests(&mut self) {
        for event in self.batch.iter_mut().filter(|event| event.room().is_none()) {
            let rooms: Vec<_> = withdrawn(event).map(|(_, value)| self.rooms.get(value)).collect();
            if let [Some(room), ..] = rooms[..]
                && room != HELD
                && rooms.iter().all(|other| *other == Some(room))
            {
                let is_early = false;
                *event = Arc::new(event.with_audience(room, None, is_early));
            }
        }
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

/// Lists the indexes of the events that have no room yet, under the id or address of each of their targets.
fn children_by_target(batch: &[Arc<Event>]) -> HashMap<String, Vec<usize>> {
    let mut children: HashMap<String, Vec<usize>> = HashMap::new();
    for (index, event) in batch.iter().enumerate().filter(|(_, event)| is_unassigned(event)) {
        for (_, target) in parent_references(event) {
            children.entry(target.to_owned()).or_default().push(index);
        }
    }
    children
}
