//! A held transaction that takes jobs, events and the caller's own SQL (CT-*).

use std::{any::Any, ops::RangeInclusive};

use esker_coord_api::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, Clock, EngineEffects, EngineTransaction, Job,
    LocalName, Name, NewEvent, Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply, StreamEvent,
    channels,
};
use esker_db_sqlite::{HeldTransaction, Savepoint, run_without_savepoint};

use super::effects::{CallerError, with_caller_error};
use crate::{Error, queues, schedules, streams, workflows::steps};

/// The transaction of a [`SqliteEngine`](crate::SqliteEngine). Every other write to the file waits until it
/// ends, so keep it short (CT-05). [`SqliteEngine::write`](crate::SqliteEngine::write) does not make others
/// wait.
pub struct SqliteTransaction {
    held: HeldTransaction,
    clock: Clock,
}

impl SqliteTransaction {
    pub(crate) fn new(held: HeldTransaction, clock: Clock) -> Self {
        Self { held, clock }
    }

    /// The engine's part of a store's transaction, if the engine is a [`SqliteEngine`](crate::SqliteEngine).
    pub fn of(transaction: &mut esker_coord_api::Transaction) -> Option<&mut Self> {
        transaction.engine_mut()
    }

    /// Runs the caller's own statements in a savepoint of the transaction: see [`HeldTransaction::run`].
    pub async fn run<T, E, F>(&mut self, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.held
            .run(with_caller_error(work))
            .await
            .map_err(|CallerError(error)| error)
    }

    /// Runs `work` in a savepoint of the transaction, and passes it the time. Reads use this too, so that they see
    /// the transaction's own writes.
    fn write_at<T, F>(&mut self, work: F) -> BoxFuture<'_, Result<T>>
    where
        F: FnOnce(&mut Savepoint<'_>, i64) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let clock = self.clock.clone();
        Box::pin(async move { Ok(self.held.run(move |tx| work(tx, clock.now())).await?) })
    }

    /// Like [`write_at`](Self::write_at), but an error rolls back the whole transaction (CX-18).
    fn write_large_at<T, F>(&mut self, work: F) -> BoxFuture<'_, Result<T>>
    where
        F: FnOnce(&mut Savepoint<'_>, i64) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let clock = self.clock.clone();
        Box::pin(
            async move { Ok(run_without_savepoint(&mut self.held, move |tx| work(tx, clock.now())).await?) },
        )
    }
}

impl EngineEffects for SqliteTransaction {
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        if queues::large_writes::is_large_enqueue(&jobs) {
            return self.write_large_at(move |tx, now| queues::enqueue(tx, &queue, &jobs, now));
        }
        self.write_at(move |tx, now| queues::enqueue(tx, &queue, &jobs, now))
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        if queues::large_writes::is_large_ack(&claims) {
            return self.write_large_at(move |tx, now| queues::acks::ack(tx, &queue, &claims, now));
        }
        self.write_at(move |tx, now| queues::acks::ack(tx, &queue, &claims, now))
    }

    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.write_at(move |tx, now| {
            queues::cancel(tx.connection(), &queue, id, queues::Children::Cancel, now)
        })
    }

    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        self.write_at(move |tx, now| schedules::schedule(tx, &schedule, now))
    }

    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, _| schedules::unschedule(tx, &name))
    }

    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_at(move |tx, now| streams::publish(tx, &stream, &events, now))
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        // No other write can publish before the commit, so the offsets can be assigned now.
        let published = self.publish(stream, events);
        Box::pin(async move { published.await.map(drop) })
    }

    /// SQLite does not deliver the payload.
    fn notify(&mut self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| {
            tx.wake(&channels::notify(&channel));
            Ok(())
        })
    }

    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.write_at(move |tx, _| streams::save_offset(tx.connection(), &stream, &consumer, offset, &from))
    }

    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.write_at(move |tx, _| streams::get_offset(tx.connection(), &stream, &consumer))
    }

    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        self.write_at(move |tx, _| {
            Ok(streams::consumers::read(tx.connection(), &stream, &consumer)?.map(|stored| stored.version))
        })
    }

    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.write_at(move |tx, _| queues::get_job(tx.connection(), &queue, id))
    }

    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.write_at(move |tx, _| streams::read(tx.connection(), &stream, &from, limit))
    }

    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let statements = steps::statements(&call);
            let answer = self.write_at(move |tx, now| steps::run(tx.connection(), statements, &call, now));
            StepReply::parse(answer.await?.as_deref())
        })
    }
}

impl EngineTransaction for SqliteTransaction {
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        // Another component on the same database handle, such as the event store, can downcast this and write in it.
        Some(&mut self.held)
    }

    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| {
            tx.wake(&channel);
            Ok(())
        })
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { Ok(self.held.commit().await.map_err(Error::from)?) })
    }

    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { Ok(self.held.rollback().await.map_err(Error::from)?) })
    }
}
