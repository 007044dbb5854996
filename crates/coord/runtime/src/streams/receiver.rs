//! The receiver with which a consumer follows a stream (CS-07).

use std::collections::VecDeque;

use esker_db_api::Backoff;
use futures_util::stream::{FusedStream, StreamExt as _, unfold};

use super::feed::FeedReader;
use crate::{Error, LocalName, Result, Stream, StreamEvent, wakes::wait::Woken};

/// A subscription that yields a stream's stored events, then new ones as they are published. Created by
/// [`Stream::subscribe`] and [`Stream::subscribe_after`].
///
/// It reads one page at a time, and pages are limited in both events and bytes, so a slow consumer uses no extra
/// memory. The subscriptions of one stream on a store share their reads (CS-20).
///
/// Dropping it does not save the offset. If the consumer is [moved back](Stream::seek), the receiver
/// resumes from there once it runs out of events, or at the next [`save_offset`](Self::save_offset).
pub struct EventReceiver {
    stream: Stream,
    /// `None` if the caller tracks the offset itself.
    consumer: Option<LocalName>,
    /// This receiver's position in the reads and wakes that the stream's subscriptions share.
    feed: FeedReader,
    /// The events that were read, and that the caller has not received yet.
    page: VecDeque<StreamEvent>,
    /// The consumer's saved offset, as far as this subscription knows. Only a move back makes it lower.
    saved: i64,
    /// The offset of the last event that the caller has received.
    yielded: Option<i64>,
    /// Present after a failed read.
    backoff: Option<Backoff>,
    /// The number of events that were trimmed before they could be read.
    missed: u64,
}

impl EventReceiver {
    pub(super) fn new(
        stream: &Stream,
        consumer: Option<LocalName>,
        mut feed: FeedReader,
        after: i64,
    ) -> Self {
        feed.restart_after(after);
        Self {
            stream: stream.clone(),
            consumer,
            feed,
            page: VecDeque::new(),
            saved: after,
            yielded: None,
            backoff: None,
            missed: 0,
        }
    }

    /// Waits for the next event. Returns `None` if the store was closed or can deliver no more wakes. After an error,
    /// the next call retries after a pause, which grows from 20 ms to 5 s.
    pub async fn recv(&mut self) -> Option<Result<StreamEvent>> {
        let mut may_have_moved_back = false;
        loop {
            if let Some(event) = self.next() {
                return Some(Ok(event));
            }

            if let Some(backoff) = &mut self.backoff {
                backoff.wait().await;
            }
            let filled = match self.feed.read().await {
                Ok(events) => self.fill(events, may_have_moved_back).await,
                Err(error) => Err(error),
            };
            self.backoff = filled.is_err().then(|| self.backoff.take().unwrap_or_default());

            match filled {
                Ok(true) => {}
                Ok(false) => {
                    if self.feed.wait().await == Woken::Closed {
                        return None;
                    }
                    may_have_moved_back = true;
                }
                Err(Error::Closed) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Converts the receiver into a `futures` stream of the results of [`recv`](Self::recv) (CS-11). It
    /// continues after an error, and ends when the store is closed.
    ///
    /// It saves no offset, because an adapter may read ahead. Call [`Stream::save_offset`] for an event that
    /// you have handled. Unlike this receiver's own call, that can undo a concurrent [seek](Stream::seek).
    pub fn into_stream(self) -> impl FusedStream<Item = Result<StreamEvent>> + Send + Unpin + 'static {
        let events = unfold(self, |mut receiver| async move {
            let event = receiver.recv().await?;
            Some((event, receiver))
        });
        events.boxed().fuse()
    }

    /// Returns the next event if one is available, without waiting for new ones.
    pub async fn try_recv(&mut self) -> Result<Option<StreamEvent>> {
        while self.page.is_empty() {
            // Unlike a shared read, this one sees every earlier commit, even if its wake has not arrived yet.
            let events = self.feed.read_alone().await?;
            // This call does not wait for wakes, so `true` makes each empty page check for a move back.
            if !self.fill(events, true).await? {
                break;
            }
        }
        Ok(self.next())
    }

    /// Reads up to `limit` events after `offset`, without changing this receiver's position.
    pub async fn read_since(&self, offset: i64, limit: i64) -> Result<Vec<StreamEvent>> {
        self.stream.read_since(offset, limit).await
    }

    /// Saves the offset of the last received event. Does nothing if no event has been received yet.
    ///
    /// If the consumer was [moved back](Stream::seek), this saves nothing, and the next event is the one after the
    /// consumer's new offset.
    pub async fn save_offset(&mut self) -> Result<()> {
        let (Some(offset), Some(consumer)) = (self.yielded, &self.consumer) else {
            return Ok(());
        };

        // The save applies only if the stored offset is in this range, so it cannot undo a seek backwards.
        let from = self.saved..=offset.saturating_sub(1);
        let saved = self.stream.save(consumer.clone(), offset, from).await?;
        if saved < offset {
            self.move_back(saved);
        }
        self.saved = saved;
        Ok(())
    }

    /// The offset of the last received event, or 0.
    pub fn offset(&self) -> i64 {
        self.yielded.unwrap_or(0)
    }

    /// The number of events that were [trimmed](Stream::trim_to) before this subscription could read them (CS-10). Each
    /// such gap is logged as a warning too. A subscription that begins at 0 misses nothing before the oldest stored
    /// event.
    pub fn missed(&self) -> u64 {
        self.missed
    }

    fn next(&mut self) -> Option<StreamEvent> {
        let event = self.page.pop_front()?;
        self.yielded = Some(event.offset);
        Some(event)
    }

    /// Discards the buffered events, and continues after the lower offset `saved`.
    fn move_back(&mut self, saved: i64) {
        let consumer = self.consumer.as_ref().map(LocalName::as_str);
        tracing::info!(
            stream = self.stream.name(),
            consumer,
            offset = saved,
            "a consumer was moved back"
        );
        self.feed.restart_after(saved);
        self.yielded = None;
        self.page.clear();
    }

    /// Follows a move back of the consumer, and returns whether there was one.
    async fn follow_move_back(&mut self) -> Result<bool> {
        let Some(consumer) = &self.consumer else {
            return Ok(false);
        };

        let saved = self.stream.get_offset(consumer.as_str()).await?;
        let moved = saved < self.saved;
        if moved {
            self.move_back(saved);
        }
        self.saved = saved;
        Ok(moved)
    }

    /// Buffers a page that was read, and returns `false` if the caller has to wait for a wake.
    ///
    /// A seek wakes the stream too. So if the page is empty after a wake, this checks whether the consumer was moved back.
    async fn fill(&mut self, events: Vec<StreamEvent>, may_have_moved_back: bool) -> Result<bool> {
        let Some(last) = events.last() else {
            return if may_have_moved_back {
                self.follow_move_back().await
            } else {
                Ok(false)
            };
        };

        let consumer = self.consumer.as_ref().map(LocalName::as_str);
        self.missed += count_missed(&self.stream, consumer, self.feed.position(), &events).await?;

        self.feed.advance_to(last.offset);
        self.page = events.into();
        Ok(true)
    }
}

/// Returns the receiver's next event if it has read that already.
pub fn next_buffered(receiver: &mut EventReceiver) -> Option<StreamEvent> {
    receiver.next()
}

/// Returns the number of reads in a row that have failed in [`EventReceiver::recv`].
pub fn failed_reads(receiver: &EventReceiver) -> u32 {
    let pauses = receiver.backoff.as_ref().map(Backoff::taken);
    pauses.map_or(0, |pauses| pauses.saturating_add(1))
}

/// Counts and logs the events that were trimmed between `after` and the first of `events` (CS-10).
///
/// Offsets also have a gap after a restore or a fail-over, when they *jump* ahead so that none is used twice (CX-12).
/// That gap does not count. Trims delete from the start, so the gap is a jump if an event that was already read is
/// still stored. Otherwise the whole gap counts, including any jump within it.
pub async fn count_missed(
    stream: &Stream,
    consumer: Option<&str>,
    after: i64,
    events: &[StreamEvent],
) -> Result<u64> {
    let missed = events.first().map_or(0, |first| first.offset.abs_diff(after) - 1);
    if after <= 0 || missed == 0 {
        return Ok(0);
    }

    let oldest = stream.read_since(0, 1).await?;
    if oldest.first().is_some_and(|oldest| oldest.offset <= after) {
        return Ok(0);
    }

    Ok(log_missed(stream, consumer, missed))
}

/// Warns of trimmed events, if there are any, and returns their number.
fn log_missed(stream: &Stream, consumer: Option<&str>, missed: u64) -> u64 {
    if missed > 0 {
        tracing::warn!(
            stream = stream.name(),
            consumer,
            missed,
            "events were trimmed before they were read"
        );
    }
    missed
}
