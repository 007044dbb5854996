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
/// The set serves lookups, and the queue holds the same ids in the order of their arrival.
#[derive(Debug, Default)]
pub struct Seen(Mutex<(HashSet<EventId>, VecDeque<EventId>)>);

impl Seen {
    fn lock(&self) -> MutexGuard<'_, (HashSet<EventId>, VecDeque<EventId>)> {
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
        let (known, order) = &mut *self.lock();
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
        self.lock().0.contains(&id)
    }
}
