//! Live queries: a sorted result that stays true while events come and go (LIVE-16).
//!
//! The `ChangeFeed` brings the matching changes in batches, each of which ends with a `Message::BatchEnd`.
//!
//! Changes are applied to the `Draft`. It is published, and so becomes visible to the caller, only when it equals a
//! state of the store. That holds after a whole commit. It may not hold after a page of the log or a query, because
//! both omit events that are removed meanwhile. The live query then reads the log to its end, which brings the draft to
//! the newest commit.
//!
//! A load first notes the end of the log, then fills the draft with queries (refills), and then reads the log
//! from the noted position. A refill also runs when a removal leaves a filter with fewer events than its limit.

mod draft;
mod reads;

use std::{
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
};

use esker_events_api::{
    BoxFuture, Clock, Error, EventStore, Filters, LogPage, LogPosition, search::searches,
};
use esker_nostr::Event;

use self::{draft::Draft, reads::ReadResult};
use crate::{
    Dispatcher, Ended, LiveResults,
    change_feed::ChangeFeed,
    future_slot::FutureSlot,
    observer::{Delivery, Message},
};

/// A query result, newest first, that stays up to date as the store changes. The filters' limits still apply:
/// when an event is removed from a limited result, the next one moves up.
///
/// ```
/// # use std::sync::Arc;
/// # use esker_events_api::{EventStore, Options};
/// # use esker_events_memory::MemoryStore;
/// # use esker_live::{Dispatcher, LiveQuery, Update};
/// # use esker_nostr::{Filter, Keys};
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(Options::default()));
/// let dispatcher = Dispatcher::start(&esker_live::Options::default())?;
/// store.observe(dispatcher.observer());
///
/// let newest = Filter::parse(br#"{"kinds":[1],"limit":20}"#)?;
/// let mut notes = LiveQuery::open(store.clone(), &dispatcher, [newest]).await?;
/// store.insert(Arc::new(Keys::from_seed(1).sign(1, 1_700_000_000, &[] as &[Vec<&str>], "hello"))).await;
/// assert_eq!(notes.next().await?, [Update::Inserted(0)]);
/// assert_eq!(notes.events().len(), 1);
/// # Ok(())
/// # }
/// ```
pub struct LiveQuery {
    store: Arc<dyn EventStore>,
    clock: Clock,
    feed: ChangeFeed,
    /// The published result.
    events: Vec<Arc<Event>>,
    draft: Draft,
    /// The position in the log up to which the draft has all changes. `None` at the start of a load.
    position: Option<LogPosition>,
    /// True if the draft may be in a state that the store never was in.
    must_read_log: bool,
    /// True if the draft has only a part of the feed's current batch.
    is_inside_batch: bool,
    /// The read of the store that is under way.
    read: FutureSlot<Result<ReadResult, Error>>,
}

/// One change to a live query's events. Indexes refer to the list at the time of the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// An event was inserted at this index.
    Inserted(usize),
    /// The event at this index was removed. A replacement is reported as a removal and an insertion.
    Removed(usize),
    /// The whole list may have changed, because more changes arrived than could be buffered, or the store has
    /// failed over.
    Reset,
}

/// The changes that one result should include.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coalescing {
    /// Publish after each batch that changes the result.
    OneBatch,
    /// Apply all batches that are waiting in the feed, and publish once.
    AllWaiting,
}

impl LiveQuery {
    /// Runs the query and keeps its result up to date. The dispatcher must be observing this store. Searches
    /// are not supported, because their results are not ordered by time.
    pub async fn open(
        store: Arc<dyn EventStore>,
        dispatcher: &Dispatcher,
        filters: impl Into<Filters>,
    ) -> Result<Self, Error> {
        let feed = ChangeFeed::new(&*store, dispatcher, filters.into(), Delivery::Batches);
        Self::on(store, feed, Clock::system()).await
    }

    /// Creates a live query on a feed, and loads its first result. The feed is already running, so no change is lost
    /// during the load.
    pub(crate) async fn on(
        store: Arc<dyn EventStore>,
        feed: ChangeFeed,
        clock: Clock,
    ) -> Result<Self, Error> {
        if feed.filters.iter().any(searches) {
            return Err(Error::Engine("live queries do not support search".into()));
        }

        let mut query = Self {
            store,
            clock,
            draft: Draft::new(&feed.filters),
            feed,
            events: Vec::new(),
            position: None,
            must_read_log: false,
            is_inside_batch: false,
            read: FutureSlot::new(None),
        };
        poll_fn(|cx| query.poll_publish(cx)).await?;
        Ok(query)
    }

    /// The events, newest first.
    pub fn events(&self) -> &[Arc<Event>] {
        &self.events
    }

    /// Waits for the next change, applies it to [`events`](Self::events), and returns the updates. The
    /// changes of one commit arrive together. An empty result means that the store is closed or the
    /// dispatcher has stopped. After an error, the next call tries again.
    ///
    /// This method is cancel safe: dropping the future loses no updates, and the next call continues its
    /// work.
    pub async fn next(&mut self) -> Result<Vec<Update>, Error> {
        poll_fn(|cx| self.poll_updates(cx, Coalescing::OneBatch)).await
    }

    /// Turns the query into a stream of whole results, which merges waiting changes and drops expired events.
    pub fn into_stream(self) -> LiveResults {
        let clock = self.clock.clone();
        LiveResults::new(self, clock)
    }

    /// Leaves the events that have expired by `now` out of all later results.
    pub(crate) fn remove_expired(&mut self, now: i64) {
        self.draft.remove_expired(now);
    }

    /// Applies the feed's messages until the result changes, and returns the updates. The list is empty if the store is
    /// closed or the dispatcher has stopped.
    pub(crate) fn poll_updates(
        &mut self,
        cx: &mut Context<'_>,
        coalescing: Coalescing,
    ) -> Poll<Result<Vec<Update>, Error>> {
        loop {
            let takes_more =
                self.is_inside_batch || coalescing == Coalescing::AllWaiting && self.feed.has_waiting();
            // A read that is under way is finished first. Otherwise a changed draft is published, unless more
            // messages belong to the same result.
            if !self.read.is_empty() || self.draft.has_changed() && !takes_more {
                match ready!(self.poll_publish(cx)) {
                    // The published result has stayed the same, so keep waiting.
                    Ok(updates) if updates.is_empty() => {}
                    Err(Error::Closed) => return Poll::Ready(Ok(Vec::new())),
                    result => return Poll::Ready(result),
                }
            }

            match ready!(self.feed.poll(cx)) {
                Ok(message) => self.apply_message(message),
                // The feed's buffer has overflowed, and changes were lost.
                Err(Ended::Lagged) => self.reload(),
                Err(Ended::Stopped) => return Poll::Ready(Ok(Vec::new())),
            }
        }
    }

    /// Applies a message of the feed. It is skipped if the draft is about to be loaded, or if its offset is not beyond
    /// `position`, which means that a read of the store has covered it.
    fn apply_message(&mut self, message: Message) {
        self.is_inside_batch = matches!(message, Message::Change(_));
        let Some(position) = self.position else { return };

        match message {
            // Ephemeral events have no offset, and are in no result.
            Message::Change(change) if change.offset() > Some(position.offset()) => self.draft.apply(&change),
            Message::BatchEnd(end) if end.offset > position.offset() => {
                // The feed guarantees whole commits only after the offset `whole_after`. If the draft was behind that
                // offset, it may lack a part of a commit, and must catch up from the log.
                self.must_read_log |= end.whole_after > position.offset();
                self.position = Some(position.at(end.offset));
            }
            _ => {}
        }
    }

    /// Discards the draft, so that the next publication loads it again.
    fn reload(&mut self) {
        self.draft.clear();
        self.position = None;
        self.is_inside_batch = false;
    }

    /// Reads from the store until the draft equals one of its states, and then publishes the draft.
    fn poll_publish(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Update>, Error>> {
        loop {
            if self.read.is_empty() {
                let Some(read) = self.next_read() else {
                    return Poll::Ready(Ok(self.draft.publish(&mut self.events)));
                };
                self.read = FutureSlot::new(Some(read));
            }
            let result = ready!(self.read.poll(cx))?;
            self.apply_read(result);
        }
    }

    /// Starts the read that the draft needs next: the end of the log, a refill, or a page of the log. Returns
    /// `None` if the draft is ready to be published.
    fn next_read(&self) -> Option<BoxFuture<'static, Result<ReadResult, Error>>> {
        let store = Arc::clone(&self.store);
        match (self.position, self.draft.next_refill()) {
            (None, _) => Some(reads::log_end(store)),
            (Some(_), Some(refill)) => Some(reads::refill(store, refill)),
            (Some(position), None) => self.must_read_log.then(|| reads::log_page(store, position)),
        }
    }

    /// Applies the result of the read that `next_read` has started.
    fn apply_read(&mut self, result: ReadResult) {
        match result {
            ReadResult::LogEnd(position) => self.position = Some(position),
            ReadResult::Refill(refill, events) => {
                self.draft.refill(&refill, &events);
                self.must_read_log = true;
            }
            ReadResult::LogPage(LogPage::Changes {
                changes,
                next,
                is_end,
            }) => {
                for change in &changes {
                    self.draft.apply(change);
                }
                self.position = Some(next);
                self.must_read_log = !is_end;
            }
            // The log cannot continue from this position.
            ReadResult::LogPage(LogPage::StartAgain(_)) => self.reload(),
        }
    }
}

impl fmt::Debug for LiveQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveQuery")
            .field("filters", &self.feed.filters)
            .field("events", &self.events.len())
            .finish_non_exhaustive()
    }
}
