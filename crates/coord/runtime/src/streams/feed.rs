//! Lets the subscriptions of one stream share their reads and their waits (CS-20 to CS-22).
//!
//! A [`Feed`] is the shared state of a stream's subscriptions, and each subscription is a [`FeedReader`].
//!
//! A reader calls `read`, and then `advance_to` if it got events, or `wait` if it got none. A feed has no task. Each
//! read and each wait is a shared future that any reader can drive, so a cancelled or frozen reader delays no other.
//!
//! The result of a read is a *page*. The feed caches pages for its slower readers, and numbers two things to tell whether
//! a page is still valid: its reads, and its *rounds*. A round lasts until the next wake. Wakes can be lost, so it also
//! ends after the safety interval, with a *safety poll* of the stream's newest offset (`rounds.rs`).
//!
//! # Invariants
//!
//! - An empty page is valid only for the round in which its read began, because a later commit ends that round. A safety
//!   poll that finds nothing newer renews it.
//! - A page with events is valid in any round, because events never change. But they may have been trimmed since, so
//!   the page serves only the readers that were there when its read began.

mod pages;
mod registry;
mod rounds;
mod shared_error;

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::{
    FutureExt as _,
    future::{Shared, WeakShared},
};

use self::{
    pages::{Page, PageCache},
    rounds::{RoundEnd, RoundTimer},
    shared_error::own_error,
};
use crate::{BoxFuture, Error, ReadFrom, Result, Stream, StreamEvent, wakes::wait::Woken};

pub use self::registry::has_subscriptions;

/// The most events in a page (CS-07).
pub const EVENTS_PER_PAGE: usize = 256;

/// A read in progress. Its result is in `Arc`s, because each reader that shares the read gets a clone.
type PageRead = BoxFuture<'static, Result<Arc<Page>, Arc<Error>>>;

/// The state that the readers of one stream share.
struct Feed {
    stream: Stream,
    round_timer: RoundTimer,
    state: Mutex<FeedState>,
}

#[derive(Default)]
struct FeedState {
    /// The number of the current round.
    round: u64,
    /// The wait for the end of this round, once a reader has begun it.
    round_end: Option<Shared<BoxFuture<'static, RoundEnd>>>,
    /// True if this round began without a wake, and no lost wake has been counted for it yet.
    lacks_wake: bool,
    /// The number of the latest read.
    reads_begun: u64,
    /// By the offset after which they read.
    running_reads: BTreeMap<i64, WeakShared<PageRead>>,
    pages: PageCache,
    /// The number of readers at each position. The lowest position decides which pages are still needed.
    readers_by_position: BTreeMap<i64, usize>,
}

/// One reader's place in the feed of its stream.
pub(super) struct FeedReader {
    feed: Arc<Feed>,
    /// The offset of the last event that was read.
    position: i64,
    /// The round in which this reader has joined or last stopped waiting. Empty pages of earlier rounds are stale for
    /// it.
    seen_round: u64,
    /// The number of the last read that began before this reader joined or restarted. It takes events only from later
    /// reads.
    last_stale_read: u64,
    /// True from the end of a wait until the reader advances. It serves only to count lost wakes.
    has_waited: bool,
}

impl FeedReader {
    /// Joins the stream's feed at position 0, and creates the feed if needed. The reader gets all wakes from now on.
    pub(super) async fn join(stream: &Stream) -> Result<Self> {
        let feed = match Feed::find(stream) {
            Some(feed) if !stream.engine.is_closed() => feed,
            // If the engine is closed, `listen` returns the error.
            _ => Feed::find_or_begin(stream, stream.listen().await?),
        };

        let mut state = lock(&feed.state);
        state.add_reader_at(0);
        let seen_round = state.round;
        let last_stale_read = state.reads_begun;
        drop(state);

        Ok(Self {
            feed,
            position: 0,
            seen_round,
            last_stale_read,
            has_waited: false,
        })
    }

    pub(super) fn position(&self) -> i64 {
        self.position
    }

    /// Moves to an arbitrary offset. The events then come only from reads that begin after this call.
    pub(super) fn restart_after(&mut self, offset: i64) {
        self.last_stale_read = lock(&self.feed.state).reads_begun;
        self.move_to(offset);
    }

    /// Moves forward to the offset of an event that this reader has read.
    pub(super) fn advance_to(&mut self, offset: i64) {
        self.move_to(offset);
        if mem::take(&mut self.has_waited) {
            self.feed.count_lost_wake_if_any();
        }
    }

    /// Returns a page of the events after the position. If it is empty, the next [`wait`](Self::wait) returns after any
    /// commit that this read has missed.
    pub(super) async fn read(&self) -> Result<Vec<StreamEvent>> {
        loop {
            let read = {
                let mut state = lock(&self.feed.state);
                let cached = state.pages.all().find_map(|page| self.events_in(page));
                if let Some(events) = cached {
                    return Ok(events);
                }
                self.feed.join_or_begin_read(&mut state, self.position)
            };

            // A read that was already running may be too old for this reader. The loop then begins another.
            let page = read.await.map_err(own_error)?;
            if let Some(events) = self.events_in(&page) {
                return Ok(events);
            }
        }
    }

    /// Like [`read`](Self::read), but bypasses the shared pages. So it sees each commit that came before the call, even
    /// without its wake.
    pub(super) async fn read_alone(&self) -> Result<Vec<StreamEvent>> {
        read_page(&self.feed.stream, self.position).await
    }

    /// Waits for a wake since the last wait. If wakes can be lost, it waits no longer than the safety interval.
    ///
    /// Returns `Woken::ReadAgain` if the caller should read again.
    pub(super) async fn wait(&mut self) -> Woken {
        loop {
            let round_end = {
                let mut state = lock(&self.feed.state);
                if state.round > self.seen_round {
                    self.seen_round = state.round;
                    self.has_waited = true;
                    return Woken::ReadAgain;
                }
                let round_end = state
                    .round_end
                    .get_or_insert_with(|| self.feed.round_timer.start(&self.feed.stream).shared());
                round_end.clone()
            };

            let end = round_end.await;
            if end == RoundEnd::Closed {
                return Woken::Closed;
            }

            // The first reader that gets here begins the next round.
            let mut state = lock(&self.feed.state);
            if state.round == self.seen_round {
                state.begin_round(end);
            }
        }
    }

    /// Returns the page's events after the position, or `None` if the page is of no use to this reader. An empty list
    /// means that the reader is at the end of the stream.
    fn events_in(&self, page: &Page) -> Option<Vec<StreamEvent>> {
        // The page may have skipped events that this reader needs.
        if page.after > self.position {
            return None;
        }
        if page.events.is_empty() {
            return (page.round >= self.seen_round).then(Vec::new);
        }

        let passed = page.events.partition_point(|event| event.offset <= self.position);
        let unread = &page.events[passed..];
        (page.read_number > self.last_stale_read && !unread.is_empty()).then(|| unread.to_vec())
    }

    fn move_to(&mut self, position: i64) {
        let mut state = lock(&self.feed.state);
        state.add_reader_at(position);
        state.remove_reader_at(mem::replace(&mut self.position, position));
    }
}

impl Drop for FeedReader {
    fn drop(&mut self) {
        lock(&self.feed.state).remove_reader_at(self.position);
    }
}

impl Feed {
    /// Returns the running read after this offset, or begins one. It is dropped with its last reader.
    fn join_or_begin_read(self: &Arc<Self>, state: &mut FeedState, after: i64) -> Shared<PageRead> {
        if let Some(read) = state.running_reads.get(&after).and_then(WeakShared::upgrade) {
            return read;
        }

        state.reads_begun += 1;
        let feed = Arc::clone(self);
        let read_number = state.reads_begun;
        let round = state.round;
        let read = async move {
            let events = read_page(&feed.stream, after).await;
            let mut state = lock(&feed.state);
            state.running_reads.remove(&after);

            let events = events?;
            let page = Arc::new(Page {
                read_number,
                round,
                after,
                payload_bytes: events.iter().map(|event| event.payload.as_bytes().len()).sum(),
                events,
            });
            state.pages.keep(Arc::clone(&page));
            Ok(page)
        };

        let read = read.boxed().shared();
        state
            .running_reads
            .extend(read.downgrade().map(|read| (after, read)));
        read
    }

    /// Called when a reader has waited and then found events. If no wake began the round, theirs was lost. That counts at
    /// most once per round.
    fn count_lost_wake_if_any(&self) {
        if mem::take(&mut lock(&self.state).lacks_wake) {
            self.stream.engine.note_lost_wake();
        }
    }
}

impl FeedState {
    fn begin_round(&mut self, cause: RoundEnd) {
        self.round += 1;
        self.round_end = None;
        self.lacks_wake = matches!(cause, RoundEnd::SafetyInterval { .. });

        if let RoundEnd::SafetyInterval {
            newest_offset: Some(newest),
        } = cause
        {
            self.pages.renew_end(newest, self.round);
        }
    }

    fn add_reader_at(&mut self, position: i64) {
        *self.readers_by_position.entry(position).or_default() += 1;
    }

    /// Also drops the read and the pages that no reader needs any more.
    fn remove_reader_at(&mut self, position: i64) {
        let readers = self
            .readers_by_position
            .get_mut(&position)
            .expect("each reader is counted");
        *readers -= 1;
        if *readers > 0 {
            return;
        }

        self.readers_by_position.remove(&position);
        self.running_reads.remove(&position);
        let slowest = self
            .readers_by_position
            .keys()
            .next()
            .copied()
            .unwrap_or(i64::MAX);
        self.pages.evict_up_to(slowest);
    }
}

async fn read_page(stream: &Stream, after: i64) -> Result<Vec<StreamEvent>> {
    let name = stream.name.clone();
    stream
        .engine
        .read(name, ReadFrom::After(after), EVENTS_PER_PAGE)
        .await
}

/// Ignores poisoning, because no change of the state can be left half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
