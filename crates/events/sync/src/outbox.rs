//! The events that wait to be uploaded to another relay, and when each is due. This module does no I/O. The module
//! `sender` takes a batch, sends it, and reports the relay's answers back.
//!
//! Each [`SendState`] has its own due time. The window, which limits the size of a batch, doubles after each batch that
//! was not rate-limited, and drops to one event after a rate limit or a lost connection.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use esker_events_api::Backoff;
use esker_nostr::{Event, EventFields as _, EventId, PublicKey};
use tokio::time::Instant;

/// The most events that wait. Further ones stay in the store's log until there is free space.
const CAPACITY: usize = 10_000;
/// The number of waiting events at which a catch-up stops adding more, so that new events do not queue far behind.
/// Events that wait for a retry do not count.
const CATCH_UP_CAPACITY: usize = 1_000;
/// The most events that are sent before their answers are awaited.
const MAX_WINDOW: usize = 100;

/// The pauses while the relay limits the rate.
pub(crate) const RATE_LIMIT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The pauses between the attempts of one event.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));

pub(crate) struct Outbox {
    /// The waiting events by sequence number, which is the order in which they are tried.
    entries: BTreeMap<u64, Entry>,
    /// The key of each event in `entries`.
    sequence_by_id: HashMap<EventId, u64>,
    next_sequence: u64,
    /// The number of entries that wait for a retry.
    failed_count: usize,
    /// The authors whose events are rate-limited. The limit may be per author, so other authors go ahead.
    limited: HashSet<PublicKey>,
    /// The most new events in one batch, and also the most events that are tried again in it.
    window: usize,
    /// The pauses after a rate limit for which the relay names no wait.
    rate_backoff: Backoff,
    /// The earliest time at which new events are sent.
    new_due_at: Instant,
    /// The earliest time at which rate-limited events are sent.
    limited_due_at: Instant,
}

/// One waiting event. A stored event is loaded by its id when it is sent.
pub(crate) struct Entry {
    id: EventId,
    /// An ephemeral event, which the store does not have.
    pub(crate) ephemeral: Option<Arc<Event>>,
    state: SendState,
    /// Counts the failed attempts, and gives the pause before the next one.
    attempts: Backoff,
    /// Set once the event may have made the relay hang up or keep silent.
    pub(crate) is_sent_alone: bool,
    /// Set once the event has passed the caller's check of uploads, so that a retry skips that check.
    pub(crate) is_screened: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SendState {
    /// The event has neither failed nor been rate-limited.
    New,
    /// The relay has rate-limited this event, or an earlier one of its author.
    Limited,
    /// The event is tried again at this time.
    Failed(Instant),
}

/// The events of one batch that the relay has rate-limited.
#[derive(Default)]
pub(crate) struct RateLimitFeedback {
    pub(crate) limited: Vec<(EventId, PublicKey)>,
    /// The time that the relay asked to wait.
    pub(crate) wait: Option<Duration>,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            sequence_by_id: HashMap::new(),
            next_sequence: 0,
            failed_count: 0,
            limited: HashSet::new(),
            window: MAX_WINDOW,
            rate_backoff: RATE_LIMIT_BACKOFF,
            new_due_at: Instant::now(),
            limited_due_at: Instant::now(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= CAPACITY
    }

    /// The number of events that a catch-up may add now.
    pub(crate) fn free_slots(&self) -> usize {
        CATCH_UP_CAPACITY
            .saturating_sub(self.len() - self.failed_count)
            .min(CAPACITY.saturating_sub(self.len()))
    }

    /// The ids of the waiting events that the store has.
    pub(crate) fn stored_ids(&self) -> impl Iterator<Item = EventId> {
        self.entries
            .values()
            .filter(|entry| entry.ephemeral.is_none())
            .map(|entry| entry.id)
    }

    /// Queues a stored event, unless it is already waiting.
    pub(crate) fn add(&mut self, id: EventId) {
        if !self.sequence_by_id.contains_key(&id) {
            self.push(Entry {
                id,
                ephemeral: None,
                state: SendState::New,
                attempts: RETRY,
                is_sent_alone: false,
                is_screened: false,
            });
        }
    }

    pub(crate) fn add_ephemeral(&mut self, event: Arc<Event>) {
        self.add(event.id());
        if let Some(entry) = self.get(event.id()) {
            entry.ephemeral = Some(event);
        }
    }

    /// Drops the ephemeral events, which are of no use later. The next connection begins slowly, in case
    /// the relay hung up because of the load.
    pub(crate) fn lose_connection(&mut self) {
        self.window = 1;
        let ephemeral = self.entries.values().filter(|entry| entry.ephemeral.is_some());
        for id in ephemeral.map(|entry| entry.id).collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    fn push(&mut self, entry: Entry) {
        self.failed_count += usize::from(matches!(entry.state, SendState::Failed(_)));
        self.sequence_by_id.insert(entry.id, self.next_sequence);
        self.entries.insert(self.next_sequence, entry);
        self.next_sequence += 1;
    }

    pub(crate) fn get(&mut self, id: EventId) -> Option<&mut Entry> {
        self.entries.get_mut(self.sequence_by_id.get(&id)?)
    }

    pub(crate) fn remove(&mut self, id: EventId) -> Option<Entry> {
        let entry = self.entries.remove(&self.sequence_by_id.remove(&id)?)?;
        self.failed_count -= usize::from(matches!(entry.state, SendState::Failed(_)));
        if self.entries.is_empty() {
            self.limited.clear();
        }
        Some(entry)
    }

    /// Removes an event that the relay has accepted. If it was rate-limited before, the pauses start short again.
    pub(crate) fn deliver(&mut self, id: EventId) {
        if self
            .remove(id)
            .is_some_and(|entry| entry.state == SendState::Limited)
        {
            self.rate_backoff.reset();
        }
    }

    /// Changes an event's state, and moves it to the back of the queue.
    fn move_to(&mut self, id: EventId, state: SendState) {
        // `remove` would forget the rate-limited authors if this is the only entry.
        let limited = std::mem::take(&mut self.limited);
        if let Some(entry) = self.remove(id) {
            self.push(Entry { state, ..entry });
        }
        self.limited = limited;
    }

    fn due(&self, entry: &Entry) -> Instant {
        match entry.state {
            SendState::New => self.new_due_at,
            SendState::Limited => self.limited_due_at,
            SendState::Failed(at) => at,
        }
    }

    /// The time at which the next event is to be sent, if one waits.
    pub(crate) fn next_due(&self, now: Instant) -> Option<Instant> {
        let times = || self.entries.values().map(|entry| self.due(entry));
        // Any time that has passed will do, which saves a scan for the minimum.
        times().find(|due| *due <= now).or_else(|| times().min())
    }

    /// Returns the events to send now: up to one window of retried events, and then up to one window of new ones.
    /// If one of them must be sent alone, it is the whole batch.
    pub(crate) fn batch(&self, now: Instant) -> Vec<EventId> {
        let due = |is_new: bool| {
            let entries = self
                .entries
                .values()
                .filter(move |entry| (entry.state == SendState::New) == is_new);
            entries
                .filter(move |entry| self.due(entry) <= now)
                .take(self.window)
        };

        let batch: Vec<_> = due(false).chain(due(true)).take(MAX_WINDOW).collect();
        match batch.iter().find(|entry| entry.is_sent_alone) {
            Some(alone) => vec![alone.id],
            None => batch.iter().map(|entry| entry.id).collect(),
        }
    }

    /// If the author is rate-limited, queues a new event behind the author's others and returns `true`.
    pub(crate) fn holds_back(&mut self, event: &Event) -> bool {
        let is_new = |entry: &mut Entry| entry.state == SendState::New && entry.ephemeral.is_none();
        let holds_back = self.limited.contains(&event.pubkey()) && self.get(event.id()).is_some_and(is_new);
        if holds_back {
            self.move_to(event.id(), SendState::Limited);
        }
        holds_back
    }

    /// Schedules another attempt. Returns `false` if the caller must give up, because the event is ephemeral or has
    /// had `max_attempts` attempts. An event that is not in the outbox gives `true`.
    pub(crate) fn retry(&mut self, id: EventId, max_attempts: u32) -> bool {
        let Some(entry) = self.get(id) else { return true };
        let at = Instant::now() + entry.attempts.pause();
        let retries = entry.attempts.taken() < max_attempts && entry.ephemeral.is_none();
        if retries {
            self.move_to(id, SendState::Failed(at));
        }
        retries
    }

    /// Speeds up after a batch that was not limited, and slows down after one that was.
    pub(crate) fn adapt(&mut self, feedback: &RateLimitFeedback) {
        if feedback.limited.is_empty() {
            self.window = (2 * self.window).min(MAX_WINDOW);
            return;
        }

        self.window = 1;
        // The relay's own wait has a lower bound, so that a wait of zero cannot cause a busy loop.
        let pause = feedback.wait.map_or_else(
            || self.rate_backoff.pause(),
            |wait| wait.max(Duration::from_millis(50)),
        );
        self.limited_due_at = Instant::now() + pause;

        for (id, author) in &feedback.limited {
            // The limit may apply to the whole connection, so each newly limited author pauses all events.
            if self.limited.insert(*author) {
                self.new_due_at = self.limited_due_at;
            }
            self.move_to(*id, SendState::Limited);
        }
    }
}
