//! The dispatcher: a thread that owns the filter index and delivers each committed event to its subscribers.
//!
//! A registration is known by its *slot*, a small number that the queue assigns. A slot is reused only after
//! this thread has handled the end of its registration, so no command can reach the wrong subscriber.
//!
//! A registration has one of two targets. A *sink*, such as a relay's subscription, gets a callback with each
//! accepted event. An *observer* is the sending end of an `Observation`: a bounded channel that also gets removals.
//! An observer *lags* if its channel is full, which ends it. An *offset* is a change's position in the store's log.
//!
//! The store's type `Observer`, which `Dispatcher::observer` returns, is a different thing: the *commit callback*,
//! through which the store passes each commit to the dispatcher.

use std::{
    collections::{HashSet, VecDeque},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use esker_events_api::{
    Accepted, Change, Filters, Observer, Removal,
    search::{Candidate, Matcher},
};
use esker_nostr::{Canonical, Filter};

use crate::{
    Budget, Counters, FilterIndex, Observation, Registration, Sink,
    batch::BatchEnd,
    observer::Delivery,
    queue::{Command, Queue, Target},
};

/// The options of a dispatcher.
#[derive(Debug, Clone)]
pub struct Options {
    /// Bytes of committed events that may wait for the dispatcher, which may be working on as many again. A
    /// commit above this limit blocks the store's writer ([`Counters::waits`]).
    pub backlog_bytes: usize,
    /// The budget that counts each event for as long as a connection keeps it.
    pub memory: Arc<Budget>,
    /// Whether events are matched against the searches of filters (RELAY-05), as in a store that
    /// [`has_search`](esker_events_api::EventStore::has_search). If not, such filters get no events.
    pub search: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            backlog_bytes: 32 << 20,
            memory: Budget::new(usize::MAX),
            search: false,
        }
    }
}

/// Delivers committed events to sinks, in commit order (LIVE-11).
///
/// Commits and registrations go through one queue, first in, first out. The store calls the
/// [commit callback](Dispatcher::observer) after each commit, in order. So a registration that is made before a
/// query takes its snapshot precedes every commit that the snapshot lacks, and gets all of them. Neither side
/// has to wait for the other (LIVE-10).
///
/// The thread takes the whole queue at once, and holds no lock while it matches and delivers. When the
/// dispatcher is dropped, the thread dispatches the rest of the queue and ends. Later commits are ignored.
pub struct Dispatcher {
    pub(crate) queue: Arc<Queue>,
    thread: Option<JoinHandle<()>>,
}

impl Dispatcher {
    /// Starts the thread. It fails if the system refuses a thread.
    pub fn start(options: &Options) -> io::Result<Self> {
        let queue = Arc::new(Queue::new(options, Arc::default()));
        let thread = {
            let queue = Arc::clone(&queue);
            let memory = Arc::clone(&options.memory);
            thread::Builder::new()
                .name("esker-dispatch".into())
                .spawn(move || run(&queue, &memory))?
        };

        Ok(Self {
            queue,
            thread: Some(thread),
        })
    }

    /// The commit callback, to be passed to [`esker_events_api::EventStore::observe`].
    pub fn observer(&self) -> Observer {
        let queue = Arc::clone(&self.queue);
        Arc::new(move |changes| queue.commit(changes))
    }

    /// Delivers the events that match any of the filters to the sink, from now on.
    ///
    /// An empty list matches nothing. Searches are compared too, if [`Options::search`] is on.
    pub fn register(&self, filters: Filters, sink: Arc<dyn Sink>) -> Registration {
        self.register_target(filters, Target::Sink(sink), None)
    }

    /// Replaces a registration atomically between two commits, so each event goes to exactly one of the two.
    pub fn replace(&self, mut replaced: Registration, filters: Filters, sink: Arc<dyn Sink>) -> Registration {
        let replaced = replaced.take_slot();
        self.register_target(filters, Target::Sink(sink), replaced)
    }

    /// Streams matching inserts and removals, from now on. The stream buffers at most `capacity` changes, and
    /// ends if its reader does not keep up (LIVE-15).
    pub fn observe(&self, filters: Filters, capacity: usize) -> Observation {
        Observation::begin(Arc::clone(&self.queue), filters, capacity, Delivery::Changes)
    }

    /// Waits until everything that is queued now is dispatched.
    pub fn flush(&self) {
        let (done, wait) = mpsc::sync_channel(1);
        self.queue.flush(done);
        // An error means that the dispatcher has stopped, so there is nothing to wait for.
        let _ = wait.recv();
    }

    /// The dispatcher's counters.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.queue.counters
    }

    fn register_target(&self, filters: Filters, target: Target, replaced: Option<u32>) -> Registration {
        let slot = self.queue.register(filters, target, replaced);
        Registration::new(slot, Arc::clone(&self.queue))
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.queue.stop();
        // A thread cannot join itself, so the join is skipped if the dispatcher's own thread drops it.
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != thread::current().id()
        {
            // An error means that the thread has panicked, which the panic hook has reported.
            let _ = thread.join();
        }
    }
}

/// The body of the dispatcher's thread. It applies batches of commands until the queue is stopped and empty.
fn run(queue: &Queue, memory: &Arc<Budget>) {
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

/// A filter with more values than this is *wide*, and is costly to index. Apps close most wide subscriptions at
/// `EOSE`, so their indexing is deferred. Until they are indexed, they are matched against every event.
const WIDE_FILTER_THRESHOLD: usize = 32;
/// The number of events for which indexing is deferred. Matching them costs about as much as indexing.
const DEFERRAL_EVENTS: u64 = 32;
/// The most registrations whose indexing is deferred at once.
const MAX_DEFERRED: usize = 64;

/// The state of the dispatcher's thread.
struct Dispatch<'a> {
    queue: &'a Queue,
    memory: &'a Arc<Budget>,
    /// Finds the slots whose filters may match an event.
    index: FilterIndex<u32>,
    /// The registrations, by slot.
    entries: Vec<Option<Entry>>,
    /// The slots that are not in the index yet. A subscription that is closed at once never gets there.
    new: HashSet<u32>,
    /// The slots whose indexing is deferred, oldest first, each with the value of `events` at its start.
    deferred: VecDeque<(u32, u64)>,
    /// The number of events dispatched so far.
    events: u64,
    /// The slots of observers.
    observers: Vec<u32>,
    /// Sinks that panicked and observations that lag. They are removed once the lookup releases the index.
    failed: Vec<u32>,
    /// The slots that the queue may reuse.
    freed_slots: Vec<u32>,
    /// The last offset that was dispatched.
    last: Option<i64>,
    /// The offset of the last change, and the offset since which only whole commits have arrived. Commits of other
    /// processes arrive as pages of the log, which can end inside a commit. `end_batch` passes this value to observers,
    /// so that their readers can avoid showing half a commit.
    batch_end: BatchEnd,
}

/// One registration: its filters, and the receiver of their matches.
struct Entry {
    matcher: Matcher,
    target: Target,
}

impl<'a> Dispatch<'a> {
    fn new(queue: &'a Queue, memory: &'a Arc<Budget>) -> Self {
        Self {
            queue,
            memory,
            index: FilterIndex::new(),
            entries: Vec::new(),
            new: HashSet::new(),
            deferred: VecDeque::new(),
            events: 0,
            observers: Vec::new(),
            failed: Vec::new(),
            freed_slots: Vec::new(),
            last: None,
            batch_end: BatchEnd::default(),
        }
    }

    fn apply(&mut self, command: Command) {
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
                    self.unregister(replaced);
                    self.freed_slots.push(replaced);
                }

                let index = slot as usize;
                if self.entries.len() <= index {
                    self.entries.resize_with(index + 1, || None);
                }
                self.new.insert(slot);

                // Tell the sink that it gets every event after the offset `last`. A sink that panics is removed.
                if let Target::Sink(sink) = &target
                    && catch_unwind(AssertUnwindSafe(|| sink.in_force(self.last))).is_err()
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
            Command::Unregister(slot) => {
                self.unregister(slot);
                self.freed_slots.push(slot);
            }
            // The database has failed over, and may have lost changes that observers have seen. They all end as
            // lagged, so that their readers load their views again.
            Command::FailOver => {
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
            Command::Flush(done) => {
                // An error means that the caller no longer waits.
                let _ = done.send(());
            }
        }
    }

    /// Adds the new registrations to the index. A wide one becomes a candidate for every event instead.
    fn index_new_entries(&mut self) {
        for slot in std::mem::take(&mut self.new) {
            let Some(entry) = &self.entries[slot as usize] else {
                continue;
            };
            let filters = entry.matcher.filters();
            if self.deferred.len() < MAX_DEFERRED && is_wide(filters) {
                self.index.register_unindexed(slot);
                self.deferred.push_back((slot, self.events));
            } else {
                self.index.register(filters, slot);
            }
        }
    }

    /// Indexes the wide registrations that have outlived their deferral.
    fn index_deferred(&mut self) {
        while let Some((slot, _)) = self
            .deferred
            .pop_front_if(|(_, began)| self.events - *began >= DEFERRAL_EVENTS)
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

            // A panic in matching or delivering ends only this subscription. The result is `None` without a
            // match, and otherwise says whether the receiver keeps up.
            let delivered = catch_unwind(AssertUnwindSafe(|| {
                if !entry.matcher.matches(&event) {
                    return None;
                }
                matches += 1;
                Some(match &entry.target {
                    // A sink can decline a match, such as an event that its client may not see. It stays registered.
                    Target::Sink(sink) if !sink.wants(&accepted.event) => true,
                    Target::Sink(sink) => {
                        let body = body.get_or_insert_with(|| memory.share(accepted.event.json().clone()));
                        sink.deliver(accepted.offset, body);
                        true
                    }
                    Target::Observer(observer) => {
                        let sent = observer.send(Change::Accepted(accepted.clone()));
                        counters.lagged.add(u64::from(!sent));
                        sent
                    }
                })
            }));

            match delivered {
                Ok(None) => {}
                Ok(Some(true)) => deliveries += 1,
                Ok(Some(false)) => failed.push(slot),
                Err(_) => {
                    counters.panics.add(1);
                    failed.push(slot);
                }
            }
        });

        self.last = accepted.offset.or(self.last);
        counters.events.add(1);
        counters.candidates.add(candidates);
        counters.matches.add(matches);
        counters.deliveries.add(deliveries);

        self.unregister_failed();
        self.events += 1;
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

    /// Ends a *batch*, the changes of one `Command::Commit`. An observer that has asked for the ends of batches, and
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
        self.deferred.retain(|(other, _)| *other != slot);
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

#[cfg(test)]
mod tests;
