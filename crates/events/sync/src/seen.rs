//! A bounded set of recently seen event ids.

use std::{
    collections::{HashSet, VecDeque},
    sync::{Mutex, MutexGuard, PoisonError},
};

use esker_events_api::Change;
use esker_nostr::{EventFields as _, EventId};

/// The number of ids that are remembered.
const CAPACITY: usize = 50_000;

/// The ids of recently seen events. When the set is full, it forgets the oldest.
#[derive(Debug, Default)]
pub struct Seen(Mutex<SeenIds>);

#[derive(Debug, Default)]
struct SeenIds {
    known: HashSet<EventId>,
    /// The same ids, in the order of their arrival.
    order: VecDeque<EventId>,
}

impl Seen {
    fn lock(&self) -> MutexGuard<'_, SeenIds> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers the ephemeral events among a store's changes, which are the accepted events without an offset. No
    /// store keeps them, so two relays that mirror each other would otherwise send them back and forth forever.
    /// Call this before subscribers get the events.
    pub fn add_ephemeral(&self, changes: &[Change]) {
        for change in changes {
            if let Change::Accepted(accepted) = change
                && accepted.offset.is_none()
            {
                self.add(accepted.event.id());
            }
        }
    }

    /// Remembers an id, and returns whether it is new.
    pub(crate) fn add(&self, id: EventId) -> bool {
        let SeenIds { known, order } = &mut *self.lock();
        if !known.insert(id) {
            return false;
        }

        order.push_back(id);
        if order.len() > CAPACITY
            && let Some(oldest) = order.pop_front()
        {
            known.remove(&oldest);
        }
        true
    }

    pub(crate) fn has(&self, id: EventId) -> bool {
        self.lock().known.contains(&id)
    }
}
