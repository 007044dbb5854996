//! The calls of an engine for transactions.

use std::{any::Any, ops::RangeInclusive};

use crate::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, ForeignTransaction, Job, LocalName, Name,
    NewEvent, Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply, StreamEvent,
};

/// The part of an [`Engine`](crate::Engine) for transactions.
pub trait TransactionEngine: Send + Sync {
    /// Begins a transaction (CT-01).
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>>;

    /// Continues a transaction that another component, such as the event store, has begun on this engine's database
    /// handle. `held` is the handle's own transaction, with its type erased. Returns `None` if it belongs to another
    /// handle.
    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>>;

    /// Joins a transaction that an application has opened with its own driver (CJ-01).
    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>>;
}

/// The operations that an engine performs inside a transaction, either its own or one that an application has
/// opened (CJ-01).
pub trait EngineEffects: Send {
    /// Stores jobs, which become visible with the commit, and returns their ids, in order.
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Like [`ack`](crate::QueueEngine::ack). No other worker gets the jobs unless the transaction is rolled back.
    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>>;

    /// Like [`cancel_with_children`](crate::WorkflowEngine::cancel_with_children). No worker gets the jobs unless the transaction
    /// is rolled back.
    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>>;

    /// Like [`schedule`](crate::ScheduleEngine::schedule).
    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>>;

    /// Like [`unschedule`](crate::ScheduleEngine::unschedule).
    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>>;

    /// Appends events, in order, and returns their offsets. Other publishers to the stream block until the
    /// transaction ends, which keeps offsets in commit order (CS-04).
    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Appends events, in order. Their offsets are assigned at commit, so the transaction does not block other
    /// publishers (CS-04).
    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>>;

    /// Wakes the listeners of a channel after the commit (CW-01).
    fn notify(&mut self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>>;

    /// Like [`save_offset`](crate::StreamEngine::save_offset). The newest offset includes the transaction's own events.
    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>>;

    /// Like [`get_offset`](crate::StreamEngine::get_offset), but sees the transaction's own writes.
    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>>;

    /// Returns a consumer's version, which then stays until the transaction ends, or `None` if it does not exist. Call it
    /// after `get_offset`.
    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>>;

    /// Like [`get_job`](crate::QueueEngine::get_job), but sees the transaction's own writes.
    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>>;

    /// Like [`read`](crate::StreamEngine::read), but sees the transaction's own writes.
    fn read(&mut self, stream: Name, from: ReadFrom, limit: usize)
    -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Like [`step`](crate::WorkflowEngine::step). Other calls that write the step wait until the transaction ends.
    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>>;
}

/// An engine's transaction. Dropping it rolls it back (CT-03).
pub trait EngineTransaction: EngineEffects + Any {
    /// Returns the database handle's own transaction, with its type erased, so that other components can write in it
    /// too. Returns `None` if the engine has no such transaction.
    fn held(&mut self) -> Option<&mut (dyn Any + Send)>;

    /// Wakes the listeners of one of the store's own channels after the commit.
    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>>;

    /// Commits. The writes are durable when this resolves.
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>>;

    /// Rolls the transaction back, and resolves once it no longer blocks others.
    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>>;
}
