//! An engine that passes every operation to memory, through a fault.

use std::{
    any::Any,
    marker::PhantomData,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
};

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{
    AdminEngine as _, BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, ClaimEnd, Claimed, Clock,
    Crash, Engine, EngineEffects, EngineTransaction, Exchange, ExchangeReply, Firing, Job, JobListing,
    JobQuery, JobState, LocalName, LockAttempt, LockEngine as _, Name, NewEvent, NextTime, Payload,
    QueueEngine as _, ReadFrom, Result, SavedOffset, ScheduleEngine as _, StepCall, StepReply, Store,
    StreamEngine as _, StreamEvent, TransactionEngine as _, WakeEngine as _, WorkflowEngine as _,
};
use esker_coord_suite::{Wrapped, Wrapper};

use crate::Tokens;

/// The difference between a faulty engine and memory. The defaults have none.
pub(crate) trait Fault: Send + Sync + 'static {
    /// `true` if the changes of a transaction are visible before its commit.
    const LEAKS: bool = false;
    /// `true` if reopening the store loses its data.
    const FORGETS: bool = false;

    fn held(
        _memory: &MemoryEngine,
        _queue: &Name,
        claim: Claim,
        _tokens: &Tokens,
    ) -> impl Future<Output = Claim> + Send {
        async { claim }
    }
    fn end(end: ClaimEnd) -> ClaimEnd {
        end
    }
    fn heartbeat(
        memory: &MemoryEngine,
        _clock: &Clock,
        queue: Name,
        claim: Claim,
        extend: i64,
    ) -> impl Future<Output = Result<bool>> + Send {
        memory.heartbeat(queue, claim, extend)
    }
    fn claimed(claimed: Vec<Claimed>) -> Vec<Claimed> {
        claimed
    }
    fn cancel(memory: &MemoryEngine, queue: Name, id: i64) -> impl Future<Output = Result<bool>> + Send {
        memory.cancel(queue, id)
    }
    fn sweep_expired(memory: &MemoryEngine, queue: Name) -> impl Future<Output = Result<u64>> + Send {
        memory.sweep_expired(queue)
    }
    fn next(next: Option<NextTime>, _clock: &Clock) -> Option<NextTime> {
        next
    }
    fn page(page: JobQuery) -> JobQuery {
        page
    }
    fn offset(_saved: &[(Name, LocalName, i64)], _stream: &Name, _consumer: &LocalName, offset: i64) -> i64 {
        offset
    }
    fn cursor(cursor: ReadFrom) -> ReadFrom {
        cursor
    }
    fn horizon(horizon: i64) -> i64 {
        horizon
    }
    fn event(event: NewEvent) -> NewEvent {
        event
    }
    fn job(job: CheckedJob, _clock: &Clock) -> CheckedJob {
        job
    }
    fn try_lock(
        memory: &MemoryEngine,
        name: Name,
        owner: LocalName,
        ttl: i64,
    ) -> impl Future<Output = Result<LockAttempt>> + Send {
        memory.try_lock(name, owner, ttl)
    }
    fn schedule(
        memory: &MemoryEngine,
        schedule: CheckedSchedule,
    ) -> impl Future<Output = Result<Option<i64>>> + Send {
        memory.schedule(schedule)
    }
    fn fire(memory: &MemoryEngine, lock: Name, fence: i64) -> impl Future<Output = Result<Firing>> + Send {
        memory.fire_schedules(lock, fence)
    }
}

/// The engine under test.
pub(crate) struct Faulty<F>(Store, Clock, PhantomData<F>);

/// A handle on memory with the fault.
pub(crate) struct Inner<F> {
    memory: MemoryEngine,
    clock: Clock,
    tokens: Tokens,
    saved: Arc<Mutex<Vec<(Name, LocalName, i64)>>>,
    fault: PhantomData<F>,
}

impl<F: Fault> Faulty<F> {
    fn new(memory: MemoryEngine, clock: Clock) -> Self {
        let inner = Inner::<F> {
            memory,
            clock: clock.clone(),
            tokens: Tokens::default(),
            saved: Arc::default(),
            fault: PhantomData,
        };
        Self(Store::new(Wrapped(inner)), clock, PhantomData)
    }

    fn another(&self) -> Store {
        let Wrapped::<Inner<F>>(inner) = self.0.engine().expect("the faulty engine");
        Store::new(Wrapped(Inner::<F> {
            memory: inner.memory.open_again(),
            clock: inner.clock.clone(),
            tokens: inner.tokens.clone(),
            saved: inner.saved.clone(),
            fault: PhantomData,
        }))
    }
}

impl<F: Fault> esker_coord_suite::Engine for Faulty<F> {
    const WRITERS_WAIT: bool = false;

    async fn open(clock: Clock) -> Self {
        let options = Options { clock: clock.clone() };
        Self::new(MemoryEngine::open(options), clock)
    }

    fn store(&self) -> Store {
        self.0.clone()
    }

    async fn open_again(&self) -> Store {
        self.another()
    }

    async fn reopen(self) -> Self {
        if F::FORGETS {
            return Self::open(self.1).await;
        }
        Self(self.another(), self.1, PhantomData)
    }
}

impl<F: Fault> Wrapper for Inner<F> {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.memory
            .publish(stream, events.into_iter().map(F::event).collect())
    }
    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.memory.read(stream, F::cursor(from), limit)
    }
    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        Box::pin(async move {
            let saving = self
                .memory
                .save_offset(stream.clone(), consumer.clone(), offset, from);
            let answer = saving.await?;
            if let SavedOffset::Now(_) = answer {
                self.saved
                    .lock()
                    .expect("no panic")
                    .push((stream, consumer, offset));
            }
            Ok(answer)
        })
    }
    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            let offset = self.memory.get_offset(stream.clone(), consumer.clone()).await?;
            Ok(F::offset(
                &self.saved.lock().expect("no panic"),
                &stream,
                &consumer,
                offset,
            ))
        })
    }
    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.memory.trim_to(stream, F::horizon(horizon))
    }
    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        let jobs = jobs.into_iter().map(|job| F::job(job, &self.clock)).collect();
        self.memory.enqueue(queue, jobs)
    }
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        Box::pin(async move {
            let mut held = Vec::new();
            for claim in claims {
                held.push(F::held(&self.memory, &queue, claim, &self.tokens).await);
            }
            self.memory.ack(queue, held).await
        })
    }
    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        Box::pin(F::heartbeat(&self.memory, &self.clock, queue, claim, extend))
    }
    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        Box::pin(F::cancel(&self.memory, queue, id))
    }
    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let with_children = self.memory.cancel_with_children(queue.clone(), id).await?;
            Ok(with_children + u64::from(F::cancel(&self.memory, queue, id).await?))
        })
    }
    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        Box::pin(F::sweep_expired(&self.memory, queue))
    }
    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        Box::pin(async move { Ok(F::next(self.memory.next_ready(queue).await?, &self.clock)) })
    }
    fn list_jobs(&self, query: JobQuery) -> BoxFuture<'_, Result<JobListing>> {
        self.memory.list_jobs(F::page(query))
    }
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        Box::pin(F::try_lock(&self.memory, name, owner, ttl))
    }
    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(F::schedule(&self.memory, schedule))
    }
    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        Box::pin(F::fire(&self.memory, lock, fence))
    }
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        Box::pin(async move {
            let transaction = self.memory.begin().await?;
            let leaky: Box<dyn EngineTransaction> = Box::new(Leaky(transaction, self.memory.open_again()));
            Ok(if F::LEAKS {
                leaky
            } else {
                self.memory.begin().await?
            })
        })
    }
    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        Box::pin(async move {
            let mut reply = self.memory.exchange(exchange).await?;
            for claim in &mut reply.claims {
                let tokens = claim.jobs.iter().map(|claimed| (claimed.job.id, claimed.token));
                self.tokens.lock().expect("no panic").extend(tokens);
                claim.jobs = F::claimed(std::mem::take(&mut claim.jobs));
            }
            Ok(reply)
        })
    }
    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<Option<JobState>>> {
        Box::pin(async move {
            let claim = F::held(&self.memory, &queue, claim, &self.tokens).await;
            self.memory.end_claim(queue, claim, F::end(end), crash).await
        })
    }
}

/// A transaction whose events and wakes are visible at once.
struct Leaky(Box<dyn EngineTransaction>, MemoryEngine);

impl EngineEffects for Leaky {
    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        self.0.step(call)
    }
    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.0.cancel(queue, id)
    }
    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        self.0.schedule(schedule)
    }
    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.0.unschedule(name)
    }
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.0.enqueue(queue, jobs)
    }
    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.0.ack(queue, claims)
    }
    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        Box::pin(async move { self.1.publish(stream, events).await })
    }
    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.1.publish(stream, events).await.map(drop) })
    }
    fn notify(&mut self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.1.notify(channel, payload)
    }
    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.0.save_offset(stream, consumer, offset, from)
    }
    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.0.get_offset(stream, consumer)
    }
    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        self.0.consumer_version(stream, consumer)
    }
    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.0.get_job(queue, id)
    }
    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.0.read(stream, from, limit)
    }
}

impl EngineTransaction for Leaky {
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        self.0.held()
    }
    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>> {
        self.0.wake(channel)
    }
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        self.0.commit()
    }
    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        self.0.rollback()
    }
}
