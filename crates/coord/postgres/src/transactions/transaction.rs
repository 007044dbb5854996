//! The store's own transactions, in which the caller's SQL and the effects commit together (CT-*).
//!
//! Each effect is a statement in the open transaction. Only events of `publish_at_commit` wait in memory, and wakes
//! follow the commit. [`EngineEffects`] and [`EngineTransaction`] document each operation.

use std::{any::Any, collections::BTreeMap, future::Future, ops::RangeInclusive};

use esker_coord_api::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, EngineEffects, EngineTransaction, Job, LocalName,
    Name, NewEvent, Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply, StreamEvent, channels,
};
use esker_db_postgres::OpenTransaction;
use tokio_postgres::{Client, types::Type};

use crate::{
    Error,
    queues::{
        self,
        acks::ClaimArrays,
        job::{self, first_value},
        new_jobs::NewJobs,
    },
    schedules,
    streams::consumers::LOCK_VERSION,
    streams::{
        StreamRead,
        append::{Append, AppendMode, LateEvent},
        offsets::{ConsumerKey, GET_OFFSET, SAVE_OFFSET, read_save_result, read_saved_offset},
    },
    text::escape,
    workflows::{repair::CANCEL_WITH_CHILDREN, steps::StepStatement},
};

/// Locks the offset of the consumer `$2` in the stream `$1`.
const LOCK_CONSUMER: &str = "SELECT {schema}.lock_consumer($1, $2)";

/// Coordination's side effects in a transaction of the database handle. Dropping it rolls back.
///
/// Appending an event gives it its offset, and makes other publishers of its stream wait until the transaction ends.
/// To keep that wait short, `publish_at_commit` *keeps back* its events in memory, and the commit appends them. They
/// are appended earlier only if the transaction needs their offsets: it calls `publish` for the same stream, reads the
/// stream, or saves an offset beyond its end.
pub struct PostgresTransaction {
    /// The open database transaction, on a connection of its own. Its `wake` takes effect at the commit.
    held: OpenTransaction,
    kept_back: BTreeMap<Name, Vec<LateEvent>>,
}

impl PostgresTransaction {
    /// Adds coordination's side effects to a transaction in which other components write too. The database must have
    /// been opened with [`SCHEMA`](crate::SCHEMA) among its schemas. Commit through [`EngineTransaction::commit`],
    /// which stores the events.
    pub fn on(held: OpenTransaction) -> Self {
        Self {
            held,
            kept_back: BTreeMap::new(),
        }
    }

    /// Downcasts a store's transaction. Returns `None` unless the engine is [`PostgresEngine`](crate::PostgresEngine).
    pub fn of(transaction: &mut esker_coord_api::Transaction) -> Option<&mut Self> {
        transaction.engine_mut()
    }

    /// The transaction of the database handle, for other components.
    pub fn held_mut(&mut self) -> &mut OpenTransaction {
        &mut self.held
    }

    /// The connection of the transaction, for the caller's own statements (CT-02): see [`OpenTransaction::client`].
    pub fn client(&self) -> Result<&Client, Error> {
        self.held.check_open()?;
        Ok(self.held.client()?)
    }

    /// Keeps events back until the commit.
    fn keep_back(&mut self, stream: Name, events: Vec<NewEvent>, now: Option<i64>) {
        self.held.wake(channels::stream(&stream));
        let late = events.into_iter().map(|event| LateEvent::new(now, event));
        self.kept_back.entry(stream).or_default().extend(late);
    }

    /// Appends the events of one stream that were kept back, and returns their offsets. Other publishers of
    /// the stream wait from now on.
    async fn append_kept_back(&mut self, stream: &Name, now: Option<i64>) -> Result<Vec<i64>, Error> {
        let Some(events) = self.kept_back.remove(stream) else {
            return Ok(Vec::new());
        };

        let append = Append::late(
            now,
            AppendMode::WaitAndHoldUntilCommit,
            [(stream, &events)].into_iter(),
        );
        let rows = self.held.query(Append::SQL, &append.parameters()).await?;
        Ok(append.offsets(&rows)?.into_iter().flatten().collect())
    }

    /// Locks the consumer's offset until the end of the transaction. Another transaction that does the same
    /// consumer's work waits, and continues after the offset that this one saves (CS-06).
    async fn lock_offset(&mut self, stream: &Name, consumer: &LocalName) -> Result<(), Error> {
        let consumer = escape(consumer.as_str());
        let parameters = [(&stream.as_str() as _, Type::TEXT), (&consumer as _, Type::TEXT)];
        self.held.query(LOCK_CONSUMER, &parameters).await?;
        Ok(())
    }

    /// Appends the events that are still kept back, and commits, in one round trip.
    async fn append_and_commit(self) -> Result<(), Error> {
        let Self { held, kept_back } = self;
        if kept_back.is_empty() {
            held.commit().await?;
        } else {
            let append = Append::late(held.now(), AppendMode::WaitIfHeld, kept_back.iter());
            held.commit_with(Append::SQL, &append.parameters()).await?;
        }
        Ok(())
    }

    /// Runs one operation and converts its error. Fails instead if the store was closed.
    fn if_open<'t, T, F>(
        &'t mut self,
        work: impl FnOnce(&'t mut Self) -> F + Send + 't,
    ) -> BoxFuture<'t, Result<T>>
    where
        F: Future<Output = Result<T, Error>> + Send + 't,
    {
        Box::pin(async move {
            self.held.check_open().map_err(Error::from)?;
            Ok(work(self).await?)
        })
    }
}

impl EngineEffects for PostgresTransaction {
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.if_open(move |this| async move {
            let mut all = NewJobs::new(this.held.now());
            for job in &jobs {
                all.push(&queue, job);
            }

            let rows = this.held.query(NewJobs::SQL, &all.parameters()).await?;
            this.held.wake(channels::queue(&queue));
            Ok(first_value(&rows)?)
        })
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.if_open(move |this| async move {
            let claims = ClaimArrays::new(this.held.now(), claims.iter().map(|claim| (&queue, claim)));
            let rows = this.held.query(ClaimArrays::ACK, &claims.parameters()).await?;
            Ok(claims.acked(&rows))
        })
    }

    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.if_open(move |this| async move {
            let parameters = [(&queue.as_str() as _, Type::TEXT), (&id as _, Type::INT8)];
            let rows = this.held.query(CANCEL_WITH_CHILDREN, &parameters).await?;
            Ok(first_value::<i64>(&rows)?.unsigned_abs())
        })
    }

    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        self.if_open(move |this| async move {
            let test_time = this.held.now();
            let now = this
                .held
                .query("SELECT {schema}.clock($1)", &[(&test_time, Type::INT8)])
                .await?;
            let row = schedule.to_json(first_value(&now)?);
            let rows = this.held.query(schedules::STORE, &[(&row, Type::TEXT)]).await?;
            // The statement also serves joined transactions, and so returns text: the next boundary, or `null`.
            Ok(first_value::<&str>(&rows)?.parse().ok())
        })
    }

    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.if_open(move |this| async move {
            let rows = this
                .held
                .query(schedules::REMOVE, &[(&name.as_str(), Type::TEXT)])
                .await?;
            Ok(first_value::<&str>(&rows)? == "true")
        })
    }

    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.if_open(move |this| async move {
            let now = this.held.now();
            let count = events.len();

            this.keep_back(stream.clone(), events, now);
            let mut offsets = this.append_kept_back(&stream, now).await?;
            // Events that were kept back before have the first offsets.
            Ok(offsets.split_off(offsets.len().saturating_sub(count)))
        })
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        self.if_open(move |this| async move {
            let now = this.held.now();
            this.keep_back(stream, events, now);
            Ok(())
        })
    }

    fn notify(&mut self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.if_open(move |this| async move {
            let channel = channels::notify(&channel);
            Ok(this.held.notify(&channel, payload.as_bytes()).await?)
        })
    }

    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.if_open(move |this| async move {
            let consumer = ConsumerKey::new(&stream, &consumer);
            let parameters = consumer.save_parameters(&offset, &from);
            match read_save_result(&this.held.query(SAVE_OFFSET, &parameters).await?, offset)? {
                // The offset is beyond the stream's newest event, but may be meant for an event that is kept back. So
                // append those events, and try again.
                SavedOffset::BeyondNewest(_) if this.kept_back.contains_key(&stream) => {
                    let now = this.held.now();
                    this.append_kept_back(&stream, now).await?;
                    Ok(read_save_result(
                        &this.held.query(SAVE_OFFSET, &parameters).await?,
                        offset,
                    )?)
                }
                answer => Ok(answer),
            }
        })
    }

    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.if_open(move |this| async move {
            this.lock_offset(&stream, &consumer).await?;
            let consumer = ConsumerKey::new(&stream, &consumer);
            Ok(read_saved_offset(
                &this.held.query(GET_OFFSET, &consumer.parameters()).await?,
            ))
        })
    }

    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        self.if_open(move |this| async move {
            let consumer = ConsumerKey::new(&stream, &consumer);
            let rows = this.held.query(LOCK_VERSION, &consumer.parameters()).await?;
            Ok(rows.first().and_then(|row| row.get::<_, &str>(0).parse().ok()))
        })
    }

    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.if_open(move |this| async move {
            let parameters = [(&queue.as_str() as _, Type::TEXT), (&id as _, Type::INT8)];
            let rows = this.held.query(queues::GET, &parameters).await?;
            let first_column = 0;
            Ok(rows.first().map(|row| job::read(row, first_column, &queue)))
        })
    }

    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.if_open(move |this| async move {
            if let ReadFrom::Saved(consumer) = &from {
                this.lock_offset(&stream, consumer).await?;
            }

            // A transaction must see its own events, so those that were kept back are appended first.
            let now = this.held.now();
            this.append_kept_back(&stream, now).await?;

            let reading = StreamRead::new(stream, from, limit);
            let rows = this.held.query(StreamRead::SQL, &reading.parameters()).await?;
            Ok(reading.events(&rows))
        })
    }

    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let statement = StepStatement::new(self.held.now(), &call);
            let answer = self.if_open(move |this| async move {
                let rows = this
                    .held
                    .query(StepStatement::SQL, &statement.parameters())
                    .await?;
                Ok(first_value::<Option<String>>(&rows)?)
            });
            StepReply::parse(answer.await?.as_deref())
        })
    }
}

impl EngineTransaction for PostgresTransaction {
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        Some(&mut self.held)
    }

    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>> {
        self.if_open(move |this| async move {
            this.held.wake(channel);
            Ok(())
        })
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        let Self { held, kept_back } = *self;
        Box::pin(async move {
            // `end_with` runs the commit in its own task, so that dropping this future does not undo it (CX-10).
            let committed = held.end_with(|held| Self { held, kept_back }.append_and_commit());
            Ok(committed.await?)
        })
    }

    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { Ok(self.held.rollback().await.map_err(Error::from)?) })
    }
}
