//! The handle of a stream (CS-*).

use std::{ops::RangeInclusive, sync::Arc};

use super::{feed::FeedReader, receiver::EventReceiver};
use crate::{
    Engine, LocalName, Name, NewEvent, Payload, ReadFrom, Result, SavedOffset, StreamEvent, WakeReceiver,
    channels, events_to_read,
};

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
    /// [`InvalidName`](crate::Error::InvalidName).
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
    /// with [`OffsetBeyondNewest`](crate::Error::OffsetBeyondNewest) (CS-06).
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
        // The full range allows the save whatever the old offset is. `check` refuses an offset beyond the newest event.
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
        let feed = FeedReader::join(self).await?;
        let position = self
            .engine
            .get_offset(self.name.clone(), consumer.clone())
            .await?;
        Ok(EventReceiver::new(self, Some(consumer), feed, position))
    }

    /// Subscribes to the stream after an offset that the caller tracks, such as that of the last event shown in a
    /// browser (CS-07). 0 starts at the beginning. There is no consumer, so [`EventReceiver::save_offset`] does
    /// nothing.
    ///
    /// Fails with [`Error::OffsetBeyondNewest`](crate::Error::OffsetBeyondNewest) if the stream has not reached the offset.
    pub async fn subscribe_after(&self, offset: i64) -> Result<EventReceiver> {
        if offset > 0 && offset > self.newest_offset().await? {
            // A restore may have lost the offset. Only a save knows whether the stream will jump past it (CX-12).
            let mut trial = self.engine.begin().await?;
            let saved = trial
                .save_offset(self.name.clone(), LocalName::new("trial")?, offset, 0..=0)
                .await?;
            trial.rollback().await?;
            saved.check(&self.name, offset)?;
        }
        follow_after(self, offset).await
    }

    /// Saves an offset if the one that was saved before is in `from`. Returns the one that is saved now.
    pub(crate) async fn save(
        &self,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> Result<i64> {
        let name = self.name.clone();
        let saved = self.engine.save_offset(name, consumer, offset, from).await?;
        saved.check(&self.name, offset)
    }

    async fn read(&self, from: ReadFrom, limit: i64) -> Result<Vec<StreamEvent>> {
        match events_to_read(limit) {
            0 => Ok(Vec::new()),
            limit => self.engine.read(self.name.clone(), from, limit).await,
        }
    }
}

/// Like [`Stream::subscribe_after`], without the read that checks the offset.
pub async fn follow_after(stream: &Stream, offset: i64) -> Result<EventReceiver> {
    let feed = FeedReader::join(stream).await?;
    Ok(EventReceiver::new(stream, None, feed, offset))
}
