//! Streams and the consumers that follow them (CS-*).

use std::{collections::VecDeque, ops::RangeInclusive, sync::Arc};

use esker_db_api::Backoff;
use futures_util::stream::{FusedStream, StreamExt as _, unfold};
use serde::de::DeserializeOwned;

use crate::{
    Engine, Error, LocalName, Name, Payload, Result, SavedOffset, WakeReceiver, channels,
    options::clamp_limit,
    wait::{Waiting, Woken},
};

/// The most events that a subscription holds in memory (CS-07).
const PAGE: usize = 256;

/// An event in a stream (CS-02).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamEvent {
    /// The event's offset. Offsets start at 1 and are never reused.
    pub offset: i64,
    /// The name of the event's stream.
    pub stream: Name,
    /// The key that was published with the event. It has no effect on the order.
    pub key: Option<String>,
    /// The bytes, exactly as they were published.
    pub payload: Payload,
    /// When the event was published, in unix seconds. It does not determine the order.
    pub created_at: i64,
}

impl StreamEvent {
    /// Decodes the payload as JSON.
    pub fn payload_as<T: DeserializeOwned>(&self) -> Result<T> {
        self.payload.decode()
    }
}

/// An event to publish: a payload and an optional key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEvent {
    key: Option<String>,
    payload: Payload,
}

impl NewEvent {
    /// Creates an event without a key.
    pub fn new(payload: impl Into<Payload>) -> Self {
        Self {
            key: None,
            payload: payload.into(),
        }
    }

    /// Creates an event with a key. Consumers receive the key, but the store does not interpret it (CS-01). Returns
    /// [`Error::InvalidName`] if the key is empty.
    pub fn with_key(key: &str, payload: impl Into<Payload>) -> Result<Self> {
        if key.is_empty() {
            return Err(Error::InvalidName {
                name: String::new(),
                reason: "a key must not be empty",
            });
        }
        Ok(Self {
            key: Some(key.to_owned()),
            payload: payload.into(),
        })
    }

    /// An event with or without a key, as [`with_key`](Self::with_key) and [`new`](Self::new) make them.
    pub fn with_optional_key(key: Option<&str>, payload: impl Into<Payload>) -> Result<Self> {
        match key {
            Some(key) => Self::with_key(key, payload),
            None => Ok(Self::new(payload)),
        }
    }

    /// The key, if any. It is never empty.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// The bytes to publish.
    pub fn payload(&self) -> &Payload {
        &self.payload
    }

    /// Splits the event into its key and payload.
    pub fn into_parts(self) -> (Option<String>, Payload) {
        (self.key, self.payload)
    }
}

impl<P: Into<Payload>> From<P> for NewEvent {
    fn from(payload: P) -> Self {
        Self::new(payload)
    }
}

/// Lets `publish_batch` take a slice.
impl From<&Self> for NewEvent {
    fn from(event: &Self) -> Self {
        event.clone()
    }
}

/// Where a read starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadFrom {
    /// After this offset.
    After(i64),
    /// After the saved offset of this consumer.
    Saved(LocalName),
}

/// A handle to a stream. Cloning is cheap.
#[derive(Clone)]
pub struct Stream {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) name: Name,
}

impl Stream {
    pub(crate) fn new(engine: Arc<dyn Engine>, name: Name) -> Self {
        Self { engine, name }
    }

    /// The stream's name.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Appends an event and returns its offset (CS-01). A bare payload becomes an event without a key.
    pub async fn publish(&self, event: impl Into<NewEvent>) -> Result<i64> {
        let offsets = self.publish_batch([event]).await?;
        Ok(offsets[0])
    }

    /// Appends an event with an optional key and returns its offset (CS-01). An empty key is an
    /// [`InvalidName`](Error::InvalidName).
    pub async fn publish_with_key(&self, key: Option<&str>, payload: impl Into<Payload>) -> Result<i64> {
        self.publish(NewEvent::with_optional_key(key, payload)?).await
    }

    /// Appends several events in one transaction and returns their offsets, in order.
    pub async fn publish_batch(
        &self,
        events: impl IntoIterator<Item = impl Into<NewEvent>>,
    ) -> Result<Vec<i64>> {
        let events: Vec<NewEvent> = events.into_iter().map(Into::into).collect();
        if events.is_empty() {
            return Ok(Vec::new());
        }
        self.engine.publish(self.name.clone(), events).await
    }

    /// Reads up to `limit` events after `offset`, in ascending order (CS-05). A zero or negative limit returns
    /// none.
    ///
    /// Fewer events are returned if their payloads are large (CX-05), so keep reading until the result is empty.
    pub async fn read_since(&self, offset: i64, limit: i64) -> Result<Vec<StreamEvent>> {
        self.read(ReadFrom::After(offset), limit).await
    }

    /// Like [`read_since`](Self::read_since), but reads up to `limit` events after the consumer's saved offset
    /// (CS-05).
    pub async fn read_from_consumer(&self, consumer: &str, limit: i64) -> Result<Vec<StreamEvent>> {
        self.read(ReadFrom::Saved(LocalName::new(consumer)?), limit).await
    }

    /// Saves a consumer's offset. An offset below the saved one is ignored, and one beyond the newest event fails
    /// with [`OffsetBeyondNewest`](Error::OffsetBeyondNewest) (CS-06).
    pub async fn save_offset(&self, consumer: &str, offset: i64) -> Result<()> {
        let consumer = LocalName::new(consumer)?;
        self.save(consumer, offset, SavedOffset::below(offset)).await?;
        Ok(())
    }

    /// Moves a consumer forward or back to an offset, and returns its previous offset (CS-09). The consumer resumes
    /// with the event after that offset, so 0 rewinds it to the beginning.
    ///
    /// This waits for any transaction that has read the consumer's offset. A running
    /// [subscription](Self::subscribe) follows a move back, but must be restarted after a move forward.
    pub async fn seek(&self, consumer: &str, offset: i64) -> Result<i64> {
        let consumer = LocalName::new(consumer)?;
        let mut transaction = self.engine.begin().await?;

        // Reading the offset in the transaction also locks the consumer until the commit.
        let before = transaction
            .get_offset(self.name.clone(), consumer.clone())
            .await?;
        let saved = transaction
            .save_offset(self.name.clone(), consumer, offset, i64::MIN..=i64::MAX)
            .await?;
        saved.check(&self.name, offset)?;

        transaction.wake(channels::stream(&self.name)).await?;
        transaction.commit().await?;
        Ok(before)
    }

    /// Returns a consumer's saved offset, or 0 if it has none (CS-06).
    pub async fn get_offset(&self, consumer: &str) -> Result<i64> {
        let consumer = LocalName::new(consumer)?;
        self.engine.get_offset(self.name.clone(), consumer).await
    }

    /// Deletes the events up to and including `horizon`, and returns how many were deleted (CS-08). Later events
    /// and all saved offsets are unaffected. A subscription that had not read them yet [reports](EventReceiver::missed) that.
    ///
    /// This is one transaction. For many events, use [`trim_in_slices`](Self::trim_in_slices).
    pub async fn trim_to(&self, horizon: i64) -> Result<u64> {
        self.engine.trim_to(self.name.clone(), horizon).await
    }

    /// Returns a receiver that wakes when events are published.
    pub async fn listen(&self) -> Result<WakeReceiver> {
        self.engine.listen(channels::stream(&self.name)).await
    }

    /// Wakes the stream's subscribers that use this store or a clone of it, as [`Queue::wake`](crate::Queue::wake) wakes workers (CJ-03).
    pub fn wake(&self) {
        self.engine.wake_here(&channels::stream(&self.name));
    }

    /// Subscribes to the stream from the consumer's saved offset (CS-07). Offsets are not saved automatically.
    pub async fn subscribe(&self, consumer: &str) -> Result<EventReceiver> {
        let consumer = LocalName::new(consumer)?;

        // Listen before the first read, so that no event is missed between them.
        let wakes = self.listen().await?;
        let position = self
            .engine
            .get_offset(self.name.clone(), consumer.clone())
            .await?;
        Ok(self.receiver(Some(consumer), wakes, position))
    }

    /// Subscribes to the stream after an offset that the caller tracks, such as that of the last event shown in a
    /// browser (CS-07). 0 starts at the beginning. There is no consumer, so [`EventReceiver::save_offset`] does
    /// nothing.
    pub async fn subscribe_after(&self, offset: i64) -> Result<EventReceiver> {
        let wakes = self.listen().await?;
        Ok(self.receiver(None, wakes, offset))
    }

    fn receiver(&self, consumer: Option<LocalName>, wakes: WakeReceiver, position: i64) -> EventReceiver {
        EventReceiver {
            stream: self.clone(),
            consumer,
            waiting: Waiting::new(self.engine.clone(), wakes),
            page: VecDeque::new(),
            position,
            saved: position,
            yielded: None,
            backoff: None,
            missed: 0,
        }
    }

    /// Saves an offset if the one that was saved before is in `from`. Returns the one that is saved now.
    async fn save(&self, consumer: LocalName, offset: i64, from: RangeInclusive<i64>) -> Result<i64> {
        let name = self.name.clone();
        let saved = self.engine.save_offset(name, consumer, offset, from).await?;
        saved.check(&self.name, offset)
    }

    async fn read(&self, from: ReadFrom, limit: i64) -> Result<Vec<StreamEvent>> {
        match clamp_limit(limit) {
            0 => Ok(Vec::new()),
            limit => self.engine.read(self.name.clone(), from, limit).await,
        }
    }
}

/// A subscription that yields a stream's stored events, then new ones as they are published. Created by
/// [`Stream::subscribe`] and [`Stream::subscribe_after`].
///
/// It reads one page at a time, and pages are limited in both events and bytes, so a slow consumer uses no extra
/// memory. Dropping it does not save the offset. If the consumer is [moved back](Stream::seek), the receiver
/// resumes from there once it runs out of events, or at the next [`save_offset`](Self::save_offset).
pub struct EventReceiver {
    stream: Stream,
    consumer: Option<LocalName>,
    waiting: Waiting,
    page: VecDeque<StreamEvent>,
    /// The offset of the last event that was read.
    position: i64,
    /// The consumer's saved offset, as far as this subscription knows. Only a move back makes it lower.
    saved: i64,
    yielded: Option<i64>,
    /// Present after a failed read.
    backoff: Option<Backoff>,
    missed: u64,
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
