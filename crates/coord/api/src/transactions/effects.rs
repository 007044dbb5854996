//! Changes that commit with a transaction, the store's own or one of an application (CT-01, CJ-01).

use std::fmt;

use crate::{
    CheckedJob, EngineEffects, EngineTransaction, Job, LocalName, Name, NewEvent, NewJob, Payload,
    QueueOptions, ReadFrom, Result, SavedOffset, StreamEvent, events_to_read,
};

/// Changes that commit with a transaction, and reads that include them.
///
/// The transaction is either a [`Transaction`](crate::Transaction), which has all these methods, or an
/// application's own transaction that a store has joined.
pub struct Effects<'t>(pub(crate) Within<'t>);

/// The transaction that the changes belong to.
pub(crate) enum Within<'t> {
    /// A transaction that the store has begun.
    Own(Box<dyn EngineTransaction>),
    /// A transaction that the application has opened with its own driver, and commits itself.
    Joined(Box<dyn EngineEffects + 't>),
}

impl<'t> Effects<'t> {
    /// The effects of a transaction that an engine has joined.
    #[doc(hidden)]
    pub fn joined(effects: Box<dyn EngineEffects + 't>) -> Self {
        Self(Within::Joined(effects))
    }

    /// Enqueues a job with the default queue options (CT-04) and returns its id. To use the options of a queue
    /// handle, call `Queue::enqueue_in`.
    pub async fn enqueue(&mut self, queue: &str, job: impl Into<NewJob>) -> Result<i64> {
        let ids = self.enqueue_batch(queue, [job]).await?;
        Ok(ids[0])
    }

    /// Enqueues several jobs with the default queue options (CT-04) and returns their ids, in order.
    pub async fn enqueue_batch(
        &mut self,
        queue: &str,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<i64>> {
        let queue = Name::new(queue)?;
        self.store(&queue, QueueOptions::default(), jobs).await
    }

    /// Enqueues a job in an *outbox*, a queue of deliveries to external systems, and returns its id. The job gets the
    /// fixed outbox options (CO-01).
    pub async fn outbox_enqueue(&mut self, outbox: &str, delivery: impl Into<NewJob>) -> Result<i64> {
        let queue = Name::outbox_queue(&Name::new(outbox)?);
        let ids = self.store(&queue, QueueOptions::OUTBOX, [delivery]).await?;
        Ok(ids[0])
    }

    /// Removes a schedule, and returns whether it existed (CD-10).
    pub async fn unschedule(&mut self, name: &str) -> Result<bool> {
        self.engine().unschedule(Name::new(name)?).await
    }

    /// Appends an event to a stream and returns its offset.
    ///
    /// Other publishers to this stream then block until the transaction ends, which keeps offsets in commit order
    /// (CS-04). To avoid blocking them, use [`publish_at_commit`](Self::publish_at_commit).
    ///
    /// Two transactions that publish to the same streams in opposite order can deadlock. One of them is then rolled
    /// back with [`Error::Conflict`](crate::Error::Conflict), and you should retry it.
    pub async fn publish(&mut self, stream: &str, event: impl Into<NewEvent>) -> Result<i64> {
        let offsets = self.publish_batch(stream, [event]).await?;
        Ok(offsets[0])
    }

    /// Appends an event with an optional key, like [`publish`](Self::publish), and returns its offset (CS-01). An empty key is an
    /// [`InvalidName`](crate::Error::InvalidName).
    pub async fn publish_with_key(
        &mut self,
        stream: &str,
        key: Option<&str>,
        payload: impl Into<Payload>,
    ) -> Result<i64> {
        self.publish(stream, NewEvent::with_optional_key(key, payload)?)
            .await
    }

    /// Like [`publish`](Self::publish), but appends several events in order and returns their offsets.
    pub async fn publish_batch(
        &mut self,
        stream: &str,
        events: impl IntoIterator<Item = impl Into<NewEvent>>,
    ) -> Result<Vec<i64>> {
        let stream = Name::new(stream)?;
        let events: Vec<NewEvent> = events.into_iter().map(Into::into).collect();
        if events.is_empty() {
            return Ok(Vec::new());
        }

        self.engine().publish(stream, events).await
    }

    /// Appends an event whose offset is assigned at commit, so that the transaction does not block other
    /// publishers.
    ///
    /// Within each stream, a transaction's events keep the order of its calls, even when this is mixed with
    /// [`publish`](Self::publish).
    pub async fn publish_at_commit(&mut self, stream: &str, event: impl Into<NewEvent>) -> Result<()> {
        self.publish_batch_at_commit(stream, [event]).await
    }

    /// Like [`publish_at_commit`](Self::publish_at_commit), but appends several events in order.
    pub async fn publish_batch_at_commit(
        &mut self,
        stream: &str,
        events: impl IntoIterator<Item = impl Into<NewEvent>>,
    ) -> Result<()> {
        let stream = Name::new(stream)?;
        let events: Vec<NewEvent> = events.into_iter().map(Into::into).collect();
        if events.is_empty() {
            return Ok(());
        }

        self.engine().publish_at_commit(stream, events).await
    }

    /// Wakes the listeners of a channel after the commit (CW-01).
    pub async fn notify(&mut self, channel: &str, payload: impl Into<Payload>) -> Result<()> {
        self.engine().notify(Name::new(channel)?, payload.into()).await
    }

    /// Saves a consumer's offset.
    ///
    /// Committing the offset together with the work done for the events gives exactly-once processing (CS-06). Read
    /// the events or the offset inside the same transaction, not before it. An offset beyond the newest event fails
    /// with [`OffsetBeyondNewest`](crate::Error::OffsetBeyondNewest).
    pub async fn save_offset(&mut self, stream: &str, consumer: &str, offset: i64) -> Result<()> {
        let stream = Name::new(stream)?;
        let consumer = LocalName::new(consumer)?;

        // The save replaces only a lower offset, so a consumer never moves back.
        let lower = SavedOffset::below(offset);
        let saved = self
            .engine()
            .save_offset(stream.clone(), consumer, offset, lower)
            .await?;
        saved.check(&stream, offset).map(drop)
    }

    /// Returns a consumer's saved offset, or 0 if it has none. Other transactions that read the offset block until
    /// this one ends (CS-06).
    pub async fn get_offset(&mut self, stream: &str, consumer: &str) -> Result<i64> {
        let stream = Name::new(stream)?;
        let consumer = LocalName::new(consumer)?;
        self.engine().get_offset(stream, consumer).await
    }

    /// Looks up a live or dead job in the queue.
    pub async fn get_job(&mut self, queue: &str, id: i64) -> Result<Option<Job>> {
        self.engine().get_job(Name::new(queue)?, id).await
    }

    /// Reads up to `limit` events after `offset`, in ascending order. A zero or negative limit returns none.
    pub async fn read_since(&mut self, stream: &str, offset: i64, limit: i64) -> Result<Vec<StreamEvent>> {
        self.read(Name::new(stream)?, ReadFrom::After(offset), limit)
            .await
    }

    /// Reads up to `limit` events after the consumer's saved offset. Other transactions that read for the same
    /// consumer block until this one ends, so each continues where the previous one left off (CS-06).
    pub async fn read_from_consumer(
        &mut self,
        stream: &str,
        consumer: &str,
        limit: i64,
    ) -> Result<Vec<StreamEvent>> {
        let stream = Name::new(stream)?;
        let consumer = LocalName::new(consumer)?;
        self.read(stream, ReadFrom::Saved(consumer), limit).await
    }

    /// Validates the jobs, enqueues them with these queue options, and returns their ids.
    #[doc(hidden)]
    pub async fn store(
        &mut self,
        queue: &Name,
        options: QueueOptions,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<i64>> {
        let jobs = CheckedJob::batch(jobs, options)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }

        self.engine().enqueue(queue.clone(), jobs).await
    }

    async fn read(&mut self, stream: Name, from: ReadFrom, limit: i64) -> Result<Vec<StreamEvent>> {
        match events_to_read(limit) {
            0 => Ok(Vec::new()),
            limit => self.engine().read(stream, from, limit).await,
        }
    }

    #[doc(hidden)]
    pub fn engine(&mut self) -> &mut dyn EngineEffects {
        match &mut self.0 {
            Within::Own(transaction) => &mut **transaction,
            Within::Joined(effects) => &mut **effects,
        }
    }
}

impl fmt::Debug for Effects<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effects").finish_non_exhaustive()
    }
}
