//! The first phase of an [`Assignment`], in which the engine looks up the stored targets of the batch.

use std::{collections::BTreeMap, sync::Arc};

use esker_nostr::{Event, EventFields as _, EventId};

use super::{Arrival, Assignment, holds::UndecidedHolds};
use crate::{
    Targets,
    audience::{
        PendingMoves,
        held::{is_held, is_unassigned},
        references, targets,
    },
};

/// An [`Assignment`] that waits for the stored targets of its batch.
pub struct TargetLookup {
    assignment: Assignment,
    has_marked_replies: bool,
}

/// What a store has of the [`targets`](TargetLookup::targets), in any order.
#[derive(Debug, Default)]
pub struct FoundTargets {
    /// The stored events.
    pub stored: Vec<Arc<Event>>,
    /// The id and the former room of each target that was removed from a room.
    pub removed_from_rooms: Vec<(EventId, String)>,
    /// The targets that were public when they were removed. A marked reply does not wait for them (STORE-A02).
    pub removed_in_public: Vec<EventId>,
}

impl TargetLookup {
    /// Begins to assign the audiences of a batch, and to carry out the `pending` moves.
    pub fn new(batch: &[Arc<Event>], pending: &PendingMoves) -> Self {
        Self {
            assignment: Assignment::new(batch, pending),
            has_marked_replies: batch.iter().any(|event| is_held(event)),
        }
    }

    /// Returns the events to look up: the targets of the batch, and its marked replies, which may be
    /// duplicates.
    pub fn targets(&self) -> Targets {
        let events = self.assignment.batch.iter().map(|event| &**event);
        let mut targets = targets(events.clone().filter(|event| is_unassigned(event)));
        targets
            .ids
            .extend(events.filter(|event| is_held(event)).map(Event::id));

        targets.ids.sort_unstable();
        targets.ids.dedup();
        targets
    }

    /// Returns `false` if [`FoundTargets`] may leave out the public targets, whether stored or removed.
    pub fn needs_public_targets(&self) -> bool {
        self.has_marked_replies
    }

    /// Passes the rooms of the targets on to their children in the batch.
    pub fn resolve(self, found: FoundTargets) -> Assignment {
        let mut assignment = self.assignment;
        let holds = UndecidedHolds::new(&found.stored, found.removed_in_public, self.has_marked_replies);
        assignment.undecided_holds = Some(holds);

        for (target, room) in rooms_by_target(&found.stored, found.removed_from_rooms) {
            // The target arrived before this batch, so its direct children are not early.
            let references = assignment.assign_children(&target, &room, Arrival::InOrder);
            assignment.propagate(references, &room);
            assignment.rooms.entry(target).or_insert(room);
        }
        assignment
    }
}

/// Maps the id and the address of each target that has a room to that room. A stored event's room overrides that of an
/// earlier removal.
fn rooms_by_target(stored: &[Arc<Event>], removed: Vec<(EventId, String)>) -> BTreeMap<String, String> {
    let mut rooms: BTreeMap<_, _> = removed
        .into_iter()
        .map(|(id, room)| (id.to_string(), room))
        .collect();
    for event in stored.iter().filter(|event| !is_held(event)) {
        let Some(room) = event.room() else { continue };
        for (_, target) in references(event) {
            rooms.insert(target, room.to_owned());
        }
    }
    rooms
}
