//! Keeps a mirror up to date: finds the store's new events to upload, and plans when to compare all events again.
//!
//! A *single run* syncs the store with a relay once, and a *mirror* keeps doing so. A mirror downloads new events
//! through a subscription. If the relay refuses one, the mirror *polls*: it asks for the events again and again. It
//! finds new uploads in the store's change log, and queues them in the *outbox*. Ephemeral events are not in the log,
//! so an observer of the store collects them.
//!
//! Older events are the work of the *catch-up*, a stack of *tasks* that each transfer the events of one filter. A
//! *pass* is a catch-up that compares all events of the filters. A pass becomes due for three reasons:
//!
//! - There was a *gap*, a time without a subscription. The recent events are fetched at once, but only a pass finds an
//!   event that arrived during the gap with an old date.
//! - The store has failed over or was restored, so its log does not tell what has changed.
//! - Events were *left out*: the relay refused them, did not send them or sent invalid ones, or the last pass may have
//!   missed some. They are retried after a long pause.
//!
//! The methods below use these fields of `Synchronisation`:
//!
//! - `following` is set in a mirror, and `None` in a single run.
//! - `client` is set in a *client's* mirror, which an app controls. It plans its passes in `client/planning.rs`.
//! - `peer.session` is set while the relay is connected.
//! - `contact` is the unix time up to which every event that reached the relay is stored or has a task.
//! - `next_pass` is the earliest unix time of the next pass, where 0 means at once.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_events_api::{Backoff, Change, EventStore, LogPosition, LogTail, Observing, Tailed};
use esker_nostr::{Event, EventFields as _, EventId, Filter};
use futures_util::FutureExt as _;
use tokio::{sync::Notify, time::Instant};

use crate::{Direction, Error, Seen, Synchronisation};

/// After a gap, the relay's events are read from this many seconds before the last contact, because clocks
/// differ and a dead connection is noticed late.
pub(crate) const OVERLAP: i64 = 600;
/// The precision of the time of the last contact, in seconds, so that an idle mirror seldom writes.
pub(crate) const CONTACT_STEP: i64 = 300;
/// The pause after a pass is this many times as long as the pass spent on reading the relay page by page. A large relay
/// without NIP-77 (set reconciliation) is then not read again after every short interruption.
const PASS_PAUSE_FACTOR: u32 = 100;
/// The pauses before the events that were left out are tried again.
const RETRY: Backoff = Backoff::new(Duration::from_hours(1), Duration::from_hours(24));
/// The pauses after passes that were interrupted.
const INTERRUPTED_PASS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_hours(1));

/// The most ephemeral events that wait for the next call of `follow_store`.
const MAX_WAITING_EPHEMERAL: usize = 1_000;
/// The most pages of the log that one call of `follow_store` reads.
const LOG_PAGES_PER_STEP: usize = 16;

/// The state that only a mirror has.
pub(crate) struct Following {
    /// The reader of the store's log. A mirror that uploads has one, and so does a client's mirror.
    tail: Option<LogTail>,
    /// True if the log may have unread changes.
    is_tail_due: bool,
    /// The notices that the store's observer has collected, and the signal that wakes the mirror for them.
    news: Arc<(Mutex<StoreNotices>, Notify)>,
    /// Keeps the observer registered until it is dropped.
    _observing: Observing,
    /// The ids of the latest events that the relay has sent, which are not sent back.
    from_relay: Seen,
    /// The events that the relay has accepted since the latest pass began. The log and the pass can both
    /// find an event, and only the first sends it. Each pass starts with an empty set, because the relay may
    /// have lost events.
    pub(crate) delivered: Seen,
    /// True if a whole pass is due, because the two sides may have changed unseen.
    pub(crate) is_stale: bool,
    /// The time at which the events that were left out are tried again.
    retry_at: Option<Instant>,
    /// The pauses for `retry_at`.
    retry: Backoff,
    /// The earliest start of the next pass after an interrupted one. The requests of that pass may have caused the
    /// interruption, so it is not repeated at once.
    rest_until: Instant,
    /// The pauses for `rest_until`. It is reset by a pass that was not interrupted.
    rest: Backoff,
}

/// What the store tells its observers, and its log does not.
#[derive(Default)]
struct StoreNotices {
    /// The ephemeral events that the store has accepted. They get no offset in the log.
    ephemeral: Vec<Arc<Event>>,
    /// True if the database has changed its primary, and so may have lost commits.
    has_failed_over: bool,
}

fn lock(news: &Mutex<StoreNotices>) -> MutexGuard<'_, StoreNotices> {
    news.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Following {
    /// Starts to observe the store. The observer adds the id of each ephemeral event to `ephemeral`, so that the event
    /// is recognised if the relay sends it back.
    pub(crate) fn new(store: &Arc<dyn EventStore>, ephemeral: Arc<Seen>, begins_with_pass: bool) -> Self {
        let news = Arc::<(Mutex<StoreNotices>, Notify)>::default();
        let shared = Arc::clone(&news);
        let observe = move |changes: &[Change]| {
            ephemeral.add_ephemeral(changes);
            let mut news = lock(&shared.0);
            // The store signals a fail-over with an empty batch.
            news.has_failed_over |= changes.is_empty();
            for change in changes {
                if let Change::Accepted(accepted) = change
                    && accepted.offset.is_none()
                    && news.ephemeral.len() < MAX_WAITING_EPHEMERAL
                {
                    news.ephemeral.push(Arc::clone(&accepted.event));
                }
            }

            if news.has_failed_over || !news.ephemeral.is_empty() {
                shared.1.notify_one();
            }
        };

        Self {
            tail: None,
            is_tail_due: true,
            news,
            _observing: Observing::new(store, observe),
            from_relay: Seen::default(),
            delivered: Seen::default(),
            is_stale: begins_with_pass,
            retry_at: None,
            retry: RETRY,
            rest_until: Instant::now(),
            rest: INTERRUPTED_PASS_BACKOFF,
        }
    }

    /// Reads the log from `after` on, for the events that match these filters.
    pub(crate) fn follow_log(&mut self, store: &Arc<dyn EventStore>, after: LogPosition, filters: &[Filter]) {
        self.tail = Some(LogTail::new(Arc::clone(store), Some(after)).only(filters));
        self.is_tail_due = true;
    }

    pub(crate) fn ignore_log(&mut self) {
        self.tail = None;
    }

    /// Returns the position up to which the log was read, if the log is followed.
    pub(crate) fn position(&self) -> Option<LogPosition> {
        self.tail.as_ref()?.position()
    }

    /// Records that the relay has sent an event, so that it is not sent back.
    pub(crate) fn came_from_relay(&self, id: EventId) {
        self.from_relay.add(id);
    }

    /// Waits until the store has news. The log is ignored unless the outbox `has_free_slots`. This is cancel safe.
    pub(crate) async fn wait(&mut self, has_free_slots: bool) {
        let Some(tail) = self.tail.as_ref().filter(|_| has_free_slots) else {
            return self.news.1.notified().await;
        };
        if !self.is_tail_due {
            tokio::select! {
                () = tail.wait() => self.is_tail_due = true,
                () = self.news.1.notified() => {}
            }
        }
    }
}

impl Synchronisation<'_> {
    /// Puts the store's new events into the outbox, whether or not the relay can be reached.
    pub(crate) async fn follow_store(&mut self) -> Result<(), Error> {
        let Some(following) = &mut self.following else {
            return Ok(());
        };

        let news = mem::take(&mut *lock(&following.news.0));
        if news.has_failed_over {
            tracing::warn!("the store has failed over, so all events are compared again");
            following.is_stale = true;
            following.from_relay = Seen::default();
            self.next_pass = 0;
        }

        // An ephemeral event is of no use later, so it is dropped if it cannot be sent now.
        for event in news.ephemeral {
            if self.direction.uploads()
                && self.peer.session.is_some()
                && !self.outbox.is_full()
                && self.is_for_relay(&event)
            {
                self.outbox.add_ephemeral(event);
            }
        }

        // Read the log until it ends or the outbox is full.
        for _ in 0..LOG_PAGES_PER_STEP {
            let Some(Following {
                tail: Some(tail),
                is_tail_due,
                is_stale,
                ..
            }) = &mut self.following
            else {
                break;
            };
            *is_tail_due = *is_tail_due || tail.wait().now_or_never().is_some();
            if !*is_tail_due || self.outbox.is_full() {
                break;
            }

            let tailed = tail.read().await?;
            *is_tail_due = !tail.is_at_end();
            match tailed {
                Tailed::Changes(changes) => {
                    for change in changes {
                        let Change::Accepted(accepted) = change else {
                            continue;
                        };
                        // A client's mirror may have to ask the relay whether this event was deleted.
                        self.note_arrival(&accepted.event);
                        if self.is_for_relay(&accepted.event) {
                            self.queue_upload(accepted.event.id());
                        }
                    }
                }
                // Changes that were read before are lost. The next read continues from where the log has forked.
                Tailed::WentBack => {}
                // The position is invalid, for example after a restore. Skip to the end of the log, and let a pass find
                // the events in between.
                _ => {
                    tail.seek(Some(self.store.log().end().await?));
                    *is_stale = true;
                    self.next_pass = 0;
                }
            }
        }
        Ok(())
    }

    /// Returns `true` if an event matches an upload filter, and did not come from the relay.
    fn is_for_relay(&self, event: &Event) -> bool {
        // `left_out` returns the kinds that are configured not to be transferred.
        let is_meant =
            |filter: &Filter| filter.matches(event) && !self.left_out(filter).contains(&event.kind());
        self.upload_filters().iter().any(is_meant) && !self.is_from_relay(event.id())
    }

    /// Returns `true` for the latest events that the relay has sent since the mirror started.
    pub(crate) fn is_from_relay(&self, id: EventId) -> bool {
        self.following
            .as_ref()
            .is_some_and(|following| following.from_relay.has(id))
    }

    /// Plans to fetch what the relay received while there was no subscription: its recent events at once,
    /// and backdated ones in the next pass.
    pub(crate) fn plan_missed_events(&mut self) {
        if self.client.is_some() {
            self.close_client_gap();
            return;
        }

        let now = self.clock.now();
        // A pass is about to begin if both of its pauses are over and the catch-up has no task.
        let has_rested =
            |following: &Following| following.rest_until <= Instant::now() && now >= self.next_pass;
        let is_pass_next = self.following.as_ref().is_some_and(has_rested) && self.catch_up.is_done();

        // A mirror's task only downloads, because the store's log tells the mirror what to upload.
        let direction = if self.following.is_some() {
            Direction::Down
        } else {
            self.direction
        };

        // Add a task for each filter's events since the last contact. None is needed if a pass is about to begin, or in
        // a mirror that only uploads.
        if let Some(contact) = self
            .contact
            .filter(|_| (self.direction.downloads() || direction.uploads()) && !is_pass_next)
        {
            for filter in self.filters.clone() {
                self.add_recent(
                    Filter {
                        since: filter.since.max(Some(contact - OVERLAP)),
                        ..filter
                    },
                    direction,
                );
            }
        }

        self.contact = Some(now);
        if let Some(following) = &mut self.following {
            following.is_stale = true;
        }
    }

    /// Begins a pass if one is due. Returns the time at which to call again, if only a pause delays the next pass.
    pub(crate) fn plan_pass(&mut self) -> Option<Instant> {
        if self.client.is_some() {
            self.plan_client_pass();
            return None;
        }

        let following = self.following.as_mut()?;
        let now = self.clock.now();
        // A pass begins only once the subscription is open, or the relay has refused it and is polled.
        let is_listening = self.subscription.is_open() || self.subscription.refusal.is_some();
        if self.peer.session.is_none() || !is_listening {
            return None;
        }

        // An open subscription delivers each new event, so the time of contact advances.
        if self.subscription.is_open() && self.contact.is_some_and(|contact| now - contact >= CONTACT_STEP) {
            self.contact = Some(now);
        }

        // The current catch-up must end first. `is_catching_up` stays set until its last event is stored.
        if !self.catch_up.is_done() || self.is_catching_up {
            return None;
        }

        // Schedule a retry for as long as events are left out.
        if !self.status.has_left_out() {
            following.retry_at = None;
            following.retry.reset();
        } else if following.retry_at.is_none() {
            following.retry_at = Some(Instant::now() + following.retry.pause());
        }
        // True if it is time to retry the events that were left out.
        let retries = following.retry_at.is_some_and(|at| at <= Instant::now());
        if !following.is_stale && !retries {
            return following.retry_at;
        }

        // A pass is needed, but it waits for both `rest_until` and `next_pass`.
        let due = following
            .rest_until
            .max(Instant::now() + Duration::from_secs((self.next_pass - now).max(0).unsigned_abs()));
        if due > Instant::now() {
            return Some(due);
        }

        // Forget the results of the last pass. `rest` has taken a pause only if that pass was interrupted.
        let was_interrupted = following.rest.taken() > 0;
        following.is_stale = false;
        following.delivered = Seen::default();
        if retries {
            following.retry_at = None;
            self.refused.clear();
            self.status.refused.clear();
        }
        self.status.figures.unavailable = 0;
        self.status.figures.invalid = 0;
        // With `true`, a failed NIP-77 reconciliation is not tried again, since it may have caused the interruption.
        self.catch_up.start_over(was_interrupted && !retries);

        // A poll stands in for the subscription, so it only downloads. A retry is not a poll. Nor is a pass while
        // `next_pass` is 0, as after a fail-over, because it must also find the uploads that the log cannot tell.
        let is_poll = self.subscription.refusal.is_some() && self.next_pass > 0 && !retries;
        self.begin_pass(if is_poll { Direction::Down } else { self.direction });
        None
    }

    /// Sets the earliest start of the next pass, once the catch-up has no task left.
    pub(crate) fn end_catch_up(&mut self) {
        let rest = PASS_PAUSE_FACTOR * mem::take(&mut self.catch_up.paging_time);
        // A catch-up of only the recent events does not delay the next pass.
        if mem::take(&mut self.is_whole_pass) {
            self.next_pass = self.clock.now().saturating_add_unsigned(rest.as_secs());
            match &mut self.following {
                // A gap during the pass has made another one due, so this pass counts as interrupted.
                Some(following) if following.is_stale => {
                    following.rest_until = Instant::now() + following.rest.pause();
                }
                Some(following) => following.rest.reset(),
                None => {}
            }
        }
    }

    /// The reasons why a mirror cannot know that it is up to date, apart from those of its catch-up.
    pub(crate) fn mirror_possible_gaps(&self) -> impl Iterator<Item = String> {
        // A pass is needed, but its pause is not over.
        let is_resting = self.following.as_ref().is_some_and(|following| {
            following.is_stale && (self.clock.now() < self.next_pass || Instant::now() < following.rest_until)
        });
        let resting = "events with an old date from the last interruption are found by a later pass";
        let polling = self.subscription.refusal.iter().map(|reason| {
            let polled = "the relay refuses a subscription, so it is polled";
            // A client's mirror omits the relay's reason if a message of the catch-up already ends with it.
            let is_repeated = self
                .catch_up
                .possible_gaps
                .iter()
                .any(|possible_gap| possible_gap.ends_with(reason));
            if self.client.is_some() && is_repeated {
                polled.to_owned()
            } else {
                format!("{polled} ({reason})")
            }
        });

        polling
            .chain(is_resting.then(|| resting.to_owned()))
            .chain(self.client.iter().flat_map(|client| client.possible_gaps()))
    }
}
