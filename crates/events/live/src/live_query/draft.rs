//! The next result of a live query, and its differences from the published one.
//!
//! Each filter has a [`Window`] of its newest matches. When a window has fewer events than its limit, and the store may
//! have more, it asks for a [`Refill`]. The newest event has the smallest [`Position`], so "last" means oldest.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
    sync::Arc,
};

use esker_events_api::{
    Change, Position,
    admission::{is_expired, position},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::Update;

/// The union of the filters' results. Applying a change that it already has does no harm.
pub(super) struct Draft {
    windows: Vec<Window>,
    /// The events that have entered a window, or were pushed out by its limit, since the last publication.
    moved: BTreeSet<Position>,
    /// The events that were removed or have expired since then.
    removed: BTreeSet<Position>,
    /// True if the next publication replaces the whole list, instead of reporting single updates.
    is_reset: bool,
    /// Events that have expired by this time are left out.
    expired_by: i64,
}

/// The newest matches of one filter, up to its limit.
struct Window {
    filter: Filter,
    events: BTreeMap<Position, Arc<Event>>,
    positions: HashMap<EventId, Position>,
    coverage: Coverage,
    /// The number of additional events that the next refill asks for, to get past expired ones.
    read_ahead: u64,
}

/// The part of a filter's matches that a window has without a gap. A match beyond it cannot be added, because
/// the store may have others before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Coverage {
    /// No match is loaded. The variants are ordered from the least coverage to the most.
    Nothing,
    /// The window has every match from the newest down to this position.
    UpTo(Position),
    /// The window has every match in the store.
    Everything,
}

/// The query for the events that fill a window's free places.
pub(super) struct Refill {
    /// The index in `Draft::windows`.
    window: usize,
    pub(super) filter: Box<Filter>,
}

impl Window {
    fn new(filter: &Filter) -> Self {
        Self {
            filter: filter.clone(),
            events: BTreeMap::new(),
            positions: HashMap::new(),
            coverage: Coverage::Nothing,
            read_ahead: 0,
        }
    }

    fn len(&self) -> u64 {
        self.events.len() as u64
    }

    fn needs_refill(&self) -> bool {
        self.coverage != Coverage::Everything && self.filter.limit.is_none_or(|limit| self.len() < limit)
    }

    /// Returns the filter for the next older matches, with a limit that fills the window.
    fn refill_filter(&self) -> Filter {
        let mut filter = self.filter.clone();
        if let (Coverage::UpTo(last), Some(limit)) = (self.coverage, filter.limit) {
            // `until` is inclusive, so the query returns the window's events of that second again. The limit grows
            // by their number.
            let oldest_first = self.events.keys().rev();
            let known = oldest_first
                .take_while(|known| known.created_at == last.created_at)
                .count();
            filter.until = Some(last.created_at);
            filter.limit = Some((limit - self.len() + known as u64).saturating_add(self.read_ahead));
        }
        filter
    }

    /// Adds a match, and notes the events that enter or leave.
    fn add(&mut self, event: &Arc<Event>, moved: &mut BTreeSet<Position>) {
        let position = position(&**event);
        if Coverage::UpTo(position) > self.coverage {
            return;
        }
        self.events.insert(position, Arc::clone(event));
        self.positions.insert(position.id, position);
        moved.insert(position);

        if self.filter.limit.is_some_and(|limit| self.len() > limit)
            && let Some((surplus, _)) = self.events.pop_last()
        {
            self.positions.remove(&surplus.id);
            moved.insert(surplus);
            let last = self.events.last_key_value();
            self.coverage = last.map_or(Coverage::Nothing, |(last, _)| Coverage::UpTo(*last));
        }
    }
}

impl Draft {
    pub(super) fn new(filters: &[Filter]) -> Self {
        Self {
            windows: filters.iter().map(Window::new).collect(),
            moved: BTreeSet::new(),
            removed: BTreeSet::new(),
            is_reset: true,
            expired_by: i64::MIN,
        }
    }

    /// Forgets all events, so that refills load them again.
    pub(super) fn clear(&mut self) {
        for window in &mut self.windows {
            *window = Window::new(&window.filter);
        }
        self.is_reset = true;
    }

    /// Returns `true` if the draft may differ from the published result.
    pub(super) fn has_changed(&self) -> bool {
        self.is_reset || !self.moved.is_empty() || !self.removed.is_empty()
    }

    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Accepted(accepted) => {
                let event = &accepted.event;
                for window in &mut self.windows {
                    if window.filter.matches(&**event) && !is_expired(event.expiration(), self.expired_by) {
                        window.add(event, &mut self.moved);
                    }
                }
            }
            Change::Removed(removal) => self.remove(removal.id),
        }
    }

    fn remove(&mut self, id: EventId) {
        for window in &mut self.windows {
            if let Some(position) = window.positions.remove(&id) {
                window.events.remove(&position);
                self.removed.insert(position);
            }
        }
    }

    pub(super) fn remove_expired(&mut self, now: i64) {
        self.expired_by = now;
        let events = self.windows.iter().flat_map(|window| window.events.values());
        let expired: Vec<_> = events
            .filter(|event| is_expired(event.expiration(), now))
            .map(|event| event.id())
            .collect();
        for id in expired {
            self.remove(id);
        }
    }

    /// Returns a query if the store may have events for a window's free places.
    pub(super) fn next_refill(&self) -> Option<Refill> {
        let window = self.windows.iter().position(Window::needs_refill)?;
        let filter = Box::new(self.windows[window].refill_filter());
        Some(Refill { window, filter })
    }

    /// Adds the events that the query of a refill has found.
    pub(super) fn refill(&mut self, refill: &Refill, found: &[Arc<Event>]) {
        let window = &mut self.windows[refill.window];
        let count = found.len() as u64;
        // A query that reached its limit may have left out older matches. Any other has found them all.
        let covered = match found.last() {
            Some(last) if refill.filter.limit == Some(count) => Coverage::UpTo(position(&**last)),
            _ => Coverage::Everything,
        };
        window.coverage = window.coverage.max(covered);

        for event in found {
            if !is_expired(event.expiration(), self.expired_by) {
                window.add(event, &mut self.moved);
            }
        }
        // If expired events have left places free, the next refill reads further, so that few queries get past
        // them.
        window.read_ahead = if window.needs_refill() { 2 * count } else { 0 };
    }

    /// Makes the published events equal to the draft. Removals come first and the rest follows from the top,
    /// so the index of each insertion is also valid in the final list.
    pub(super) fn publish(&mut self, events: &mut Vec<Arc<Event>>) -> Vec<Update> {
        let mut removed = mem::take(&mut self.removed);
        let moved = mem::take(&mut self.moved);
        if mem::take(&mut self.is_reset) {
            let union: BTreeMap<_, _> = self.windows.iter().flat_map(|window| &window.events).collect();
            *events = union.into_values().cloned().collect();
            return vec![Update::Reset];
        }

        // An event that was removed and then stored again is handled with the `moved` events.
        removed.retain(|position| self.get(position).is_none());
        let mut updates = Vec::new();
        for changed in removed.iter().chain(&moved) {
            let published = events.binary_search_by_key(changed, |event| position(&**event));
            match (published, self.get(changed)) {
                (Ok(index), None) => {
                    events.remove(index);
                    updates.push(Update::Removed(index));
                }
                (Err(index), Some(event)) => {
                    events.insert(index, Arc::clone(event));
                    updates.push(Update::Inserted(index));
                }
                _ => {}
            }
        }
        updates
    }

    fn get(&self, position: &Position) -> Option<&Arc<Event>> {
        self.windows.iter().find_map(|window| window.events.get(position))
    }
}
