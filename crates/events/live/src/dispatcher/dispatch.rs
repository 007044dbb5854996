//! The dispatcher's thread, which applies the queue's commands in order.
//!
//! Each registration has a *slot*, a number that the queue assigns. It enters the filter index only before the next
//! commit, or at the end of the commands at hand, and later still if its filters are wide. For each event, the index
//! proposes slots, whose filters then decide.
//!
//! A panic in matching or delivering, or an observation whose channel is full, ends only that registration.

use std::{
    collections::{HashSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use esker_events_api::{
    Accepted, Change, Removal,
    search::{Candidate, Matcher},
};
use esker_nostr::{Canonical, Filter};

use crate::{
    Budget, FilterIndex,
    batch::BatchEnd,
    queue::{Command, Queue, Target},
};

/// The body of the dispatcher's thread. It applies batches of commands until the queue is stopped and empty.
pub(super) fn dispatch_until_stopped(queue: &Queue, memory: &Arc<Budget>) {
    /// Releases all waiting callers, even if the thread panics.
    struct Abandon<'a>(&'a Queue);
    impl Drop for Abandon<'_> {
        fn drop(&mut self) {
            self.0.abandon();
        }
    }
    let _abandon = Abandon(queue);

    let mut dispatch = Dispatch::new(queue, memory);
    let mut commands = VecDeque::new();
    while queue.drain(&mut commands, &mut dispatch.freed_slots) {
        commands.drain(..).for_each(|command| dispatch.apply(command));
        dispatch.index_new_entries();
        if commands.capacity() > KEPT_CAPACITY {
            commands = VecDeque::new();
        }
    }
}

/// The capacity above which the buffer of commands is freed instead of reused.
const KEPT_CAPACITY: usize = 1024;

/// A filter with more values than this is wide, and is costly to index. Apps close most wide subscriptions at
/// `EOSE`, so their indexing is deferred. Until they are indexed, they are matched against every event.
const WIDE_FILTER_THRESHOLD: usize = 32;
/// The number of events for which indexing is deferred. Matching them costs about as much as indexing.
const DEFERRAL_EVENTS: u64 = 32;
/// The most registrations whose indexing is deferred at once.
const MAX_DEFERRED: usize = 64;

/// The state of the dispatcher's thread.
pub(super) struct Dispatch<'a> {
    queue: &'a Queue,
    memory: &'a Arc<Budget>,
    /// Finds the slots whose filters may match an event.
    pub(super) index: FilterIndex<u32>,
    /// The registrations, by slot.
    pub(super) entries: Vec<Option<Entry>>,
    /// The slots that are not in the index yet. A subscription that is closed at once never gets there.
    new_slots: HashSet<u32>,
    /// The slots whose indexing is deferred, oldest first.
    deferred: VecDeque<DeferredSlot>,
    dispatched_events: u64,
    /// The slots of observers.
    observers: Vec<u32>,
    /// Sinks that panicked and observations that lag. They are removed once the lookup releases the index.
    failed: Vec<u32>,
    /// The slots that the queue may reuse.
    pub(super) freed_slots: Vec<u32>,
    last_offset: Option<i64>,
    batch_end: BatchEnd,
}

/// One registration: its filters, and the receiver of their matches.
pub(super) struct Entry {
    matcher: Matcher,
    target: Target,
}

struct DeferredSlot {
    slot: u32,
    /// The value of `Dispatch::dispatched_events` at which it is indexed.
    due: u64,
}

/// What became of an event at a registration that the index has proposed.
enum DeliveryOutcome {
    NoMatch,
    Delivered,
    /// The observation's channel is full.
    Lagged,
}

impl<'a> Dispatch<'a> {
    pub(super) fn new(queue: &'a Queue, memory: &'a Arc<Budget>) -> Self {
        Self {
            queue,
            memory,
            index: FilterIndex::new(),
            entries: Vec::new(),
            new_slots: HashSet::new(),
            deferred: VecDeque::new(),
            dispatched_events: 0,
            observers: Vec::new(),
            failed: Vec::new(),
            freed_slots: Vec::new(),
            last_offset: None,
            batch_end: BatchEnd::default(),
        }
    }

    pub(super) fn apply(&mut self, command: Command) {
        match command {
            Command::Commit(changes) => {
                self.index_new_entries();
                for change in &changes {
                    match change {
                        Change::Accepted(accepted) => self.dispatch_event(accepted),
                        Change::Removed(removal) => self.dispatch_removal(removal),
                    }
                }
                self.end_batch(&changes);
            }
            Command::Register {
                slot,
                matcher,
                target,
                replaced,
            } => {
                if let Some(replaced) = replaced {
                    self.free(replaced);
                }
                self.register(slot, matcher, target);
            }
            Command::Unregister(slot) => self.free(slot),
            Command::FailOver => self.end_observers_as_lagged(),
            Command::Flush(done) => {
                // An error means that the caller no longer waits.
                let _ = done.send(());
            }
        }
    }

    fn register(&mut self, slot: u32, matcher: Matcher, target: Target) {
        let index = slot as usize;
        if self.entries.len() <= index {
            self.entries.resize_with(index + 1, || None);
        }
        self.new_slots.insert(slot);

        if let Target::Sink(sink) = &target
            && catch_unwind(AssertUnwindSafe(|| sink.on_registered(self.last_offset))).is_err()
        {
            self.queue.counters.panics.add(1);
            self.failed.push(slot);
        }

        if let Target::Observer(_) = &target {
            self.observers.push(slot);
        }
        self.entries[index] = Some(Entry { matcher, target });
        self.unregister_failed();
    }

    /// Removes a registration, and lets the queue reuse its slot.
    fn free(&mut self, slot: u32) {
        self.unregister(slot);
        self.freed_slots.push(slot);
    }

    /// A fail-over may have lost changes that observers have seen. As lagged ones, their readers load their views again.
    fn end_observers_as_lagged(&mut self) {
        for slot in self.observers.clone() {
            if let Some(Entry {
                target: Target::Observer(observer),
                ..
            }) = &self.entries[slot as usize]
            {
                observer.mark_lagged();
            }
            self.unregister(slot);
        }
    }

    /// Adds the new registrations to the index. A wide one becomes a candidate for every event instead.
    fn index_new_entries(&mut self) {
        for slot in std::mem::take(&mut self.new_slots) {
            let Some(entry) = &self.entries[slot as usize] else {
                continue;
            };
            let filters = entry.matcher.filters();
            if self.deferred.len() < MAX_DEFERRED && is_wide(filters) {
                self.index.register_unindexed(slot);
                self.deferred.push_back(DeferredSlot {
                    slot,
                    due: self.dispatched_events + DEFERRAL_EVENTS,
                });
            } else {
                self.index.register(filters, slot);
            }
        }
    }

    /// Indexes the wide registrations that have outlived their deferral.
    fn index_deferred(&mut self) {
        while let Some(DeferredSlot { slot, .. }) = self
            .deferred
            .pop_front_if(|deferred| deferred.due <= self.dispatched_events)
        {
            self.index.unregister(slot);
            if let Some(entry) = &self.entries[slot as usize] {
                self.index.register(entry.matcher.filters(), slot);
            }
        }
    }

    /// Delivers an accepted event to every registration that matches it.
    fn dispatch_event(&mut self, accepted: &Accepted) {
        let mut candidates = 0;
        let mut matches = 0;
        let mut deliveries = 0;

        // All sinks share one body, which is charged to the memory budget when the first needs it.
        let mut body = None;
        let event = Candidate::new(&accepted.event);
        let counters = &self.queue.counters;
        let Self {
            memory,
            index,
            entries,
            failed,
            ..
        } = self;

        index.for_each_candidate(&*accepted.event, |slot| {
            candidates += 1;
            let Some(entry) = &entries[slot as usize] else {
                return;
            };

            let outcome = catch_unwind(AssertUnwindSafe(|| {
                if !entry.matcher.matches(&event) {
                    return DeliveryOutcome::NoMatch;
                }
                matches += 1;
                match &entry.target {
                    // A sink can decline a match, such as an event that its client may not see. It stays registered.
                    Target::Sink(sink) if !sink.wants(&accepted.event) => DeliveryOutcome::Delivered,
                    Target::Sink(sink) => {
                        let body = body.get_or_insert_with(|| memory.share(accepted.event.json().clone()));
                        sink.deliver(accepted.offset, body);
                        DeliveryOutcome::Delivered
                    }
                    Target::Observer(observer) => {
                        let sent = observer.send(Change::Accepted(accepted.clone()));
                        counters.lagged.add(u64::from(!sent));
                        if sent {
                            DeliveryOutcome::Delivered
                        } else {
                            DeliveryOutcome::Lagged
                        }
                    }
                }
            }));

            match outcome {
                Ok(DeliveryOutcome::NoMatch) => {}
                Ok(DeliveryOutcome::Delivered) => deliveries += 1,
                Ok(DeliveryOutcome::Lagged) => failed.push(slot),
                Err(_) => {
                    counters.panics.add(1);
                    failed.push(slot);
                }
            }
        });

        self.last_offset = accepted.offset.or(self.last_offset);
        counters.events.add(1);
        counters.candidates.add(candidates);
        counters.matches.add(matches);
        counters.deliveries.add(deliveries);

        self.unregister_failed();
        self.dispatched_events += 1;
        self.index_deferred();
    }

    /// Delivers a removal to the matching observers, or to all if the event's content is unknown. Sinks get
    /// no removals.
    fn dispatch_removal(&mut self, removal: &Removal) {
        let Self {
            queue,
            index,
            entries,
            observers,
            failed,
            ..
        } = self;

        let event = removal.event.as_ref().map(|json| Canonical::new(json));
        let mut notify = |slot: u32| {
            let Some(Entry {
                matcher,
                target: Target::Observer(observer),
            }) = &entries[slot as usize]
            else {
                return;
            };
            let concerns =
                |event: Canonical<'_>| matcher.filters().iter().any(|filter| filter.matches(&event));
            if !event.is_none_or(concerns) {
                return;
            }

            if observer.send(Change::Removed(removal.clone())) {
                queue.counters.deliveries.add(1);
            } else {
                queue.counters.lagged.add(1);
                failed.push(slot);
            }
        };

        match &event {
            Some(event) => index.for_each_candidate(event, notify),
            None => observers.iter().for_each(|slot| notify(*slot)),
        }
        self.unregister_failed();
    }

    /// Ends a batch, the changes of one `Command::Commit`. An observer that has asked for the ends of batches, and
    /// has received a change of this one, is told that it is complete.
    fn end_batch(&mut self, changes: &[Change]) {
        self.batch_end.advance(changes);
        for &slot in &self.observers {
            if let Some(entry) = &self.entries[slot as usize]
                && let Target::Observer(observer) = &entry.target
                && !observer.end_batch(self.batch_end)
            {
                self.queue.counters.lagged.add(1);
                self.failed.push(slot);
            }
        }
        self.unregister_failed();
    }

    fn unregister_failed(&mut self) {
        while let Some(slot) = self.failed.pop() {
            self.unregister(slot);
        }
    }

    /// Removes a registration, but does not free its slot. After a panic or a lag, the subscriber's `Registration`
    /// still holds the slot, and ends it later with `Command::Unregister`.
    fn unregister(&mut self, slot: u32) {
        self.deferred.retain(|deferred| deferred.slot != slot);
        self.index.unregister(slot);
        if let Some(entry) = self.entries.get_mut(slot as usize)
            && let Some(Entry {
                target: Target::Observer(_),
                ..
            }) = entry.take()
        {
            self.observers.retain(|observer| *observer != slot);
        }
    }
}

fn is_wide(filters: &[Filter]) -> bool {
    let values = |filter: &Filter| {
        let tags: usize = filter.tags.iter().map(|tag| tag.values.len()).sum();
        tags + filter.ids.as_ref().map_or(0, |ids| ids.len())
            + filter.authors.as_ref().map_or(0, |authors| authors.len())
    };
    filters
        .iter()
        .any(|filter| values(filter) > WIDE_FILTER_THRESHOLD)
}
