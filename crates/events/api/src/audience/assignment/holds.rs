//! Decides which replies of a batch are held, once all rooms are decided (STORE-A06).
//!
//! A caller can [mark](crate::audience::held::mark) a reply, which asks the store to hold it if a target is missing. The
//! mark is the audience [`HELD`] itself, so [`is_held`] means "marked" for an event of the batch, and "held" for a
//! stored one.

use std::sync::Arc;

use esker_nostr::{Event, EventId};

use super::{Arrival, Assignment, Reference};
use crate::audience::{
    held::{HELD, Parents, is_held},
    references,
};

/// What the stored targets of a batch mean for its holds.
pub(super) struct UndecidedHolds {
    /// The targets for which no reply has to wait. `None` if the batch has no marked reply.
    existing_targets: Option<Parents>,
    /// The targets that are held replies themselves.
    held_targets: Vec<Reference>,
}

impl UndecidedHolds {
    pub(super) fn new(
        stored: &[Arc<Event>],
        removed_in_public: Vec<EventId>,
        has_marked_replies: bool,
    ) -> Self {
        let existing_targets = has_marked_replies.then(|| {
            let mut existing = Parents::default();
            for event in stored.iter().filter(|event| !is_held(event)) {
                existing.add(event);
            }
            existing.add_removed(removed_in_public);
            existing
        });
        let held = stored.iter().filter(|event| is_held(event));
        Self {
            existing_targets,
            held_targets: held.flat_map(|event| references(event)).collect(),
        }
    }
}

impl Assignment {
    /// Holds the marked replies that lack a parent, and the children of held replies.
    pub(super) fn decide_holds(&mut self, holds: UndecidedHolds) {
        let mut references = match holds.existing_targets {
            Some(existing) => self.hold_or_publish_marked(existing),
            None => Vec::new(),
        };

        for (_, target) in holds.held_targets {
            references.extend(self.assign_children(&target, HELD, Arrival::Early));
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
}
