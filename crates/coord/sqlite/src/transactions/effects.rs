//! Jobs, events and wakes that commit together with the caller's own rows (CT-02).

use esker_coord_api::{
    CheckedJob, Job, LocalName, Name, NewEvent, NewJob, OffsetAdvance, Payload, QueueOptions, ReadFrom,
    Result, SavedOffset, StreamEvent, channels, events_to_read,
};
use esker_db_sqlite::Savepoint;

use crate::{Error, queues, streams};

/// The error of a caller's closure. The handle needs an error type that its own errors convert to, and the caller's
/// type converts only from this crate's [`Error`].
pub(crate) struct CallerError<E>(pub(crate) E);

impl<E: From<Error>> From<esker_db_sqlite::Error> for CallerError<E> {
    fn from(error: esker_db_sqlite::Error) -> Self {
        Self(Error::from(error).into())
    }
}

/// Adapts the error type of a caller's closure for the handle.
pub(crate) fn with_caller_error<T, E>(
    work: impl FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
) -> impl FnOnce(&mut Savepoint<'_>) -> Result<T, CallerError<E>> + Send + 'static {
    |savepoint| work(savepoint).map_err(CallerError)
}

/// Adds jobs, events and wakes to a write of the handle. They commit with it, and an error of the write's closure
/// undoes them.
///
/// [`SqliteEngine::write`](crate::SqliteEngine::write) passes one to its closure. All operations use the same time
/// (CX-04). Jobs get the default queue options (CT-04).
pub struct Effects<'t, 'c> {
    savepoint: &'t mut Savepoint<'c>,
    now: i64,
}

impl<'t, 'c> Effects<'t, 'c> {
    /// Adds to any write of a handle that was opened with [`SCHEMA`](crate::SCHEMA). `now` is the time of the write, in
    /// unix seconds.
    pub fn new(savepoint: &'t mut Savepoint<'c>, now: i64) -> Self {
        Self { savepoint, now }
    }

    /// The savepoint of the write, for the caller's own statements and for other components.
    pub fn savepoint(&mut self) -> &mut Savepoint<'c> {
        self.savepoint
    }

    /// The time of the write, in unix seconds.
    pub fn now(&self) -> i64 {
        self.now
    }

    /// Enqueues a job and returns its id.
    pub fn enqueue(&mut self, queue: &str, job: impl Into<NewJob>) -> Result<i64> {
        let ids = self.enqueue_batch(queue, [job])?;
        Ok(ids[0])
    }

    /// Enqueues jobs and returns their ids in order.
    pub fn enqueue_batch(
        &mut self,
        queue: &str,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<i64>> {
        self.store(&Name::new(queue)?, QueueOptions::default(), jobs)
    }

    /// Enqueues a delivery with the options of an outbox (CO-01) and returns its id.
    pub fn outbox_enqueue(&mut self, outbox: &str, delivery: impl Into<NewJob>) -> Result<i64> {
        let ids = self.store(
            &Name::outbox_queue(&Name::new(outbox)?),
            QueueOptions::OUTBOX,
            [delivery],
        )?;
        Ok(ids[0])
    }

    /// Publishes an event and returns its offset.
    pub fn publish(&mut self, stream: &str, event: impl Into<NewEvent>) -> Result<i64> {
        let offsets = self.publish_batch(stream, [event])?;
        Ok(offsets[0])
    }

    /// Publishes an event with an optional key and returns its offset (CS-01).
    pub fn publish_with_key(
        &mut self,
        stream: &str,
        key: Option<&str>,
        payload: impl Into<Payload>,
    ) -> Result<i64> {
        self.publish(stream, NewEvent::with_optional_key(key, payload)?)
    }

    /// Publishes events and returns their offsets in order.
    pub fn publish_batch(
        &mut self,
        stream: &str,
        events: impl IntoIterator<Item = impl Into<NewEvent>>,
    ) -> Result<Vec<i64>> {
        let stream = Name::new(stream)?;
        let events: Vec<NewEvent> = events.into_iter().map(Into::into).collect();
        Ok(streams::publish(self.savepoint, &stream, &events, self.now)?)
    }

    /// Wakes the channel's listeners after the commit (CW-01).
    pub fn notify(&mut self, channel: &str) -> Result<()> {
        self.savepoint.wake(&channels::notify(&Name::new(channel)?));
        Ok(())
    }

    /// Saves a consumer's offset, unless a higher one is saved already (CS-06). An offset beyond the newest event is
    /// refused.
    pub fn save_offset(&mut self, stream: &str, consumer: &str, offset: i64) -> Result<()> {
        let stream = Name::new(stream)?;
        let consumer = LocalName::new(consumer)?;

        let connection = self.savepoint.connection();
        let replaceable = SavedOffset::below(offset);
        let saved = streams::save_offset(connection, &stream, &consumer, offset, &replaceable)?;
        saved.check(&stream, offset).map(drop)
    }

    /// Moves a consumer from the offset `from` to `to`, and fails with
    /// [`OffsetMoved`](esker_coord_api::Error::OffsetMoved) unless it is at `from` (CS-12).
    pub fn advance_offset(&mut self, stream: &str, consumer: &str, from: i64, to: i64) -> Result<()> {
        let advance = OffsetAdvance::new(stream, consumer, from, to)?;
        advance.expect(from, self.get_offset(stream, consumer)?)?;
        self.save_offset(stream, consumer, to)
    }

    /// The saved offset of a consumer, 0 if it has none.
    pub fn get_offset(&mut self, stream: &str, consumer: &str) -> Result<i64> {
        let stream = Name::new(stream)?;
        let consumer = LocalName::new(consumer)?;
        Ok(streams::get_offset(
            self.savepoint.connection(),
            &stream,
            &consumer,
        )?)
    }

    /// Up to `limit` events after `offset`, in order. A limit below 1 gives none.
    pub fn read_since(&mut self, stream: &str, offset: i64, limit: i64) -> Result<Vec<StreamEvent>> {
        self.read(stream, &ReadFrom::After(offset), limit)
    }

    /// Up to `limit` events after the consumer's saved offset, in order.
    pub fn read_from_consumer(
        &mut self,
        stream: &str,
        consumer: &str,
        limit: i64,
    ) -> Result<Vec<StreamEvent>> {
        let consumer = LocalName::new(consumer)?;
        self.read(stream, &ReadFrom::Saved(consumer), limit)
    }

    /// The job with this id, live or dead.
    pub fn get_job(&mut self, queue: &str, id: i64) -> Result<Option<Job>> {
        Ok(queues::get_job(
            self.savepoint.connection(),
            &Name::new(queue)?,
            id,
        )?)
    }

    fn store(
        &mut self,
        queue: &Name,
        options: QueueOptions,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<i64>> {
        let jobs = CheckedJob::batch(jobs, options)?;
        Ok(queues::enqueue(self.savepoint, queue, &jobs, self.now)?)
    }

    fn read(&mut self, stream: &str, from: &ReadFrom, limit: i64) -> Result<Vec<StreamEvent>> {
        let stream = Name::new(stream)?;
        Ok(streams::read(
            self.savepoint.connection(),
            &stream,
            from,
            events_to_read(limit),
        )?)
    }
}
