//! The receiver with which a consumer follows a stream (CS-07).

use std::collections::VecDeque;

use esker_db_api::Backoff;
use futures_util::stream::{FusedStream, StreamExt as _, unfold};

use crate::{
    Error, LocalName, ReadFrom, Result, Stream, StreamEvent, log_targets,
    wakes::wait::{Waiting, Woken},
};

/// The most events that a subscription holds in memory (CS-07).
const PAGE: usize = 256;

/// A subscription that yields a stream's stored events, then new ones as they are published. Created by
/// [`Stream::subscribe`] and [`Stream::subscribe_after`].
///
/// It reads one page at a time, and pages are limited in both events and bytes, so a slow consumer uses no extra
/// memory. Dropping it does not save the offset. If the consumer is [moved back](Stream::seek), the receiver
/// resumes from there once it runs out of events, or at the next [`save_offset`](Self::save_offset).
pub struct EventReceiver {
    pub(crate) stream: Stream,
    pub(crate) consumer: Option<LocalName>,
    pub(crate) waiting: Waiting,
    pub(crate) page: VecDeque<StreamEvent>,
    /// The offset of the last event that was read.
    pub(crate) position: i64,
    /// The consumer's saved offset, as far as this subscription knows. Only a move back makes it lower.
    pub(crate) saved: i64,
    pub(crate) yielded: Option<i64>,
    /// Present after a failed read.
    pub(crate) backoff: Option<Backoff>,
    pub(crate) missed: u64,
}

impl EventReceiver {
    /// Waits for the next event. Returns `None` if the store was closed or its source has ended. After an error,
    /// the next call retries after a pause, which grows from 20 ms to 5 s.
    pub async fn recv(&mut self) -> Option<Result<StreamEvent>> {
        let mut woken = false;
        loop {
            if let Some(event) = self.next() {
                return Some(Ok(event));
            }

            if let Some(backoff) = &mut self.backoff {
                backoff.wait().await;
            }
            let filled = self.fill(woken).await;
            self.backoff = filled.is_err().then(|| self.backoff.take().unwrap_or_default());

            match filled {
                Ok(true) => {}
                Ok(false) => {
                    if self.waiting.wait(None).await == Woken::Closed {
                        return None;
                    }
                    woken = true;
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
        while self.page.is_empty() && self.fill(true).await? {}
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

    /// The number of events that were [trimmed](Stream::trim_to) before this subscription could read them (CS-10). Each such gap is
    /// logged as a warning too. A subscription that begins at 0 misses nothing before the oldest stored event.
    pub fn missed(&self) -> u64 {
        self.missed
    }

    /// Counts the offsets before `first` as missed, unless the gap is a fail-over's jump (CX-12).
    ///
    /// Trims delete from the start, so the gap is a jump if an event that was already read is still stored.
    /// Otherwise the whole gap counts, including any jump within it.
    async fn note_gap(&mut self, first: i64) -> Result<()> {
        let oldest = self.stream.read_since(0, 1).await?;
        if oldest.first().is_none_or(|oldest| oldest.offset > self.position) {
            let missed = first.abs_diff(self.position) - 1;
            self.missed += missed;
            let consumer = self.consumer.as_ref().map(LocalName::as_str);
            tracing::warn!(
                target: log_targets::STREAM,
                stream = self.stream.name(),
                consumer,
                missed,
                "events were trimmed before they were read"
            );
        }
        Ok(())
    }

    fn next(&mut self) -> Option<StreamEvent> {
        let event = self.page.pop_front()?;
        self.yielded = Some(event.offset);
        Some(event)
    }

    fn move_back(&mut self, saved: i64) {
        let consumer = self.consumer.as_ref().map(LocalName::as_str);
        tracing::info!(
            target: log_targets::STREAM,
            stream = self.stream.name(),
            consumer,
            offset = saved,
            "a consumer was moved back"
        );
        self.position = saved;
        self.yielded = None;
        self.page.clear();
    }

    /// Follows a move back of the consumer, and returns whether there was one.
    async fn follow(&mut self) -> Result<bool> {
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

    /// Reads the next page, and returns whether there may be events. If there are none after a wake, the consumer may have
    /// been moved back.
    async fn fill(&mut self, woken: bool) -> Result<bool> {
        let cursor = ReadFrom::After(self.position);
        let events = self
            .stream
            .engine
            .read(self.stream.name.clone(), cursor, PAGE)
            .await?;
        let Some(last) = events.last() else {
            return if woken { self.follow().await } else { Ok(false) };
        };

        if self.position > 0 && events[0].offset - 1 > self.position {
            self.note_gap(events[0].offset).await?;
        }

        self.position = last.offset;
        self.waiting.found();
        self.page = events.into();
        Ok(true)
    }
}
