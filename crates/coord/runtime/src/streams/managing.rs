//! Listing streams, moving consumers, and deleting consumers, events and streams (CS-16 to CS-19, CS-26, CI-22).

use crate::{
    ConsumerChange, ConsumerDeletion, ConsumerQuery, ConsumerStatus, Error, LocalName, MAX_LISTED_CONSUMERS,
    Name, Result, Store, StoredConsumer, Stream, StreamInspection,
    admin::slices::{Trim, prepare_trim},
    channels,
};

impl Stream {
    /// Returns the offset of the newest event that was ever published, or 0. A subscription
    /// [after](Self::subscribe_after) that offset gets only later events.
    pub async fn newest_offset(&self) -> Result<i64> {
        self.engine.newest_offset(self.name.clone()).await
    }

    /// Returns the offset before the oldest stored event, or the newest offset if none is stored.
    pub(crate) async fn start_offset(&self) -> Result<i64> {
        // In this order, an event that is published between the two reads comes after the result.
        let newest = self.newest_offset().await?;
        let oldest = self.read_since(0, 1).await?;
        Ok(oldest.first().map_or(newest, |event| event.offset - 1))
    }

    /// Returns the number of events that were deleted between a consumer's `saved` offset and its `next` event. Offsets that a
    /// jump has left out do not count (CX-12). Returns `None` if the consumer has moved meanwhile.
    pub(crate) async fn count_missed(
        &self,
        consumer: &LocalName,
        saved: i64,
        next: i64,
    ) -> Result<Option<u64>> {
        if next == saved + 1 {
            return Ok(Some(0));
        }

        let found = self.engine.inspect_streams(self.name.to_string(), 1).await?;
        let missed = found.iter().find_map(|stream| {
            let stored = stream
                .consumers
                .iter()
                .find(|one| one.name == consumer.as_str())?;
            Some((stored.offset == saved).then(|| stream.missed(stored).unsigned_abs()))
        });
        // Without its row, the consumer's stream was deleted just now.
        Ok(missed.unwrap_or(Some(next.abs_diff(saved) - 1)))
    }

    /// Lets a consumer handle all events again, for example to rebuild a projection, and returns its previous
    /// offset (CS-26).
    ///
    /// Unlike a [seek](Self::seek) to 0, it fails with [`RewindRefused`](Error::RewindRefused) if the consumer is
    /// unknown, or if the stream's first events are gone.
    pub async fn rewind(&self, consumer: &str) -> Result<i64> {
        self.check_rewind(consumer).await?;
        self.seek(consumer, 0).await
    }

    /// Fails unless a consumer can handle all events again.
    pub(crate) async fn check_rewind(&self, consumer: &str) -> Result<()> {
        let stored = self.stored_consumer(consumer).await?;
        let reason = match (stored, self.start_offset().await?) {
            (Some(_), 0) => return Ok(()),
            (Some(_), start) => {
                format!(
                    "the stream has no events up to offset {start}; to replay only the rest, seek to {start}"
                )
            }
            (None, _) => "it has no saved offset".to_owned(),
        };

        Err(Error::rewind_refused(&self.name, consumer, reason))
    }

    pub(crate) async fn stored_consumer(&self, consumer: &str) -> Result<Option<StoredConsumer>> {
        self.engine
            .consumer(self.name.clone(), LocalName::new(consumer)?)
            .await
    }

    pub(crate) async fn change_consumer(&self, consumer: &str, change: ConsumerChange) -> Result<bool> {
        self.engine
            .change_consumer(self.name.clone(), LocalName::new(consumer)?, change)
            .await
    }

    /// Keeps workers from beginning another batch of a consumer, and returns whether it exists (CS-30).
    pub async fn pause_consumer(&self, consumer: &str) -> Result<bool> {
        self.change_consumer(consumer, ConsumerChange::Paused(true)).await
    }

    /// Lets a paused consumer go on, and returns whether it exists.
    pub async fn resume_consumer(&self, consumer: &str) -> Result<bool> {
        self.change_consumer(consumer, ConsumerChange::Paused(false))
            .await
    }

    /// Moves a consumer past the event at `offset`, if that is its next one, and returns whether it was (CS-16). If its
    /// next events were deleted, the offset of the last one passes them all (CS-27).
    ///
    /// Use this for an event that a [consumer](crate::Worker::consumer) cannot handle. Unlike a
    /// [seek](Self::seek), it changes nothing if the consumer has moved meanwhile.
    pub async fn skip(&self, consumer: &str, offset: i64) -> Result<bool> {
        let consumer = LocalName::new(consumer)?;
        let Some(stored) = self.engine.consumer(self.name.clone(), consumer.clone()).await? else {
            return Ok(false);
        };
        let saved = stored.offset;
        let Some(next) = self.read_since(saved, 1).await?.pop() else {
            return Ok(false);
        };
        // Deleted events are skipped together, by the offset of the last, and before the event that follows them.
        let to_skip = (self.count_missed(&consumer, saved, next.offset).await?)
            .map(|missed| next.offset - i64::from(missed > 0));
        if to_skip != Some(offset) {
            return Ok(false);
        }

        // Reading the offset in the transaction locks the consumer until the commit.
        let mut transaction = self.engine.begin().await?;
        let locked = transaction.get_offset(self.name.clone(), consumer.clone());
        if locked.await? != saved {
            transaction.rollback().await?;
            return Ok(false);
        }

        let now_saved = transaction
            .save_offset(self.name.clone(), consumer, offset, saved..=saved)
            .await?
            .check(&self.name, offset)?;
        // The wake tells a running consumer that it has moved.
        transaction.wake(channels::stream(&self.name)).await?;
        transaction.commit().await?;
        Ok(now_saved == offset)
    }

    /// Deletes the events that all consumers have handled, and returns their number (CS-17). Without consumers, it
    /// deletes nothing. It works [in slices](Self::trim_in_slices).
    pub async fn trim_consumed(&self) -> Result<u64> {
        prepare_trim(self, Trim::Consumed).await?.finish().await
    }

    /// Deletes a consumer's saved offset, and returns whether it had one (CS-18). The consumer then no longer
    /// holds back [`trim_consumed`](Self::trim_consumed), and would start again at the first event.
    ///
    /// Fails with [`ConsumerRunning`](Error::ConsumerRunning) while a worker runs the consumer.
    pub async fn delete_consumer(&self, consumer: &str) -> Result<bool> {
        let lock = Name::consumer_lock(self.name(), consumer);
        let deleting = self
            .engine
            .delete_consumer(self.name.clone(), LocalName::new(consumer)?, lock);

        match deleting.await? {
            ConsumerDeletion::Deleted => Ok(true),
            ConsumerDeletion::Missing => Ok(false),
            ConsumerDeletion::Running => Err(Error::consumer_running(&self.name, consumer)),
        }
    }

    /// Deletes the stream's events and consumers, and returns the number of events (CS-19). It works
    /// [in slices](Self::trim_in_slices).
    ///
    /// The store remembers the stream's name and newest offset, so a later event never gets the offset of a
    /// deleted one.
    pub async fn delete(&self) -> Result<u64> {
        prepare_trim(self, Trim::WholeStream).await?.finish().await
    }
}

impl Store {
    /// Returns a page of the streams that [`inspect`](Self::inspect) lists: up to `limit` whose names come after
    /// `after` (CI-22). Begin with `""`, and continue with the last name of each page until one is empty.
    pub async fn inspect_streams(&self, after: &str, limit: i64) -> Result<Vec<StreamInspection>> {
        // The engine starts at `first`, inclusive. No name has a control character, so `after` followed by U+0001 sorts
        // behind `after` and before every later name. A NUL is cut off, because PostgreSQL refuses it.
        let first = format!("{}\u{1}", after.split('\0').next().unwrap_or_default());
        let limit = u32::try_from(limit.max(0)).unwrap_or(u32::MAX);
        self.engine.inspect_streams(first, limit).await
    }
}

/// Returns the consumers that need attention most, in that order.
pub async fn slowest_consumers(store: &Store) -> crate::Result<Vec<ConsumerStatus>> {
    store
        .engine
        .consumer_statuses(ConsumerQuery::Slowest, MAX_LISTED_CONSUMERS)
        .await
}
