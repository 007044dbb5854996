//! Every call of an engine, passed through the layer. The calls that change a claimed job report their effects.

use std::{any::Any, ops::RangeInclusive, sync::Arc, time::Duration};

use esker_coord_runtime::{
    AbsenceReason, Activity, ActivityByQueue, AdminEngine, BlockedKeys, BoxFuture, BulkAction, Channel,
    CheckedJob, CheckedSchedule, Child, Claim, ClaimEnd, ConsumerChange, ConsumerDeletion, ConsumerQuery,
    ConsumerStatus, Controls, Crash, DeclinedJob, Engine, EngineEffects, EngineTransaction, Enqueued,
    Exchange, ExchangeReply, Firing, ForeignTransaction, FoundJobs, HeldSnapshot, Inspection, ItemSize, Job,
    JobCount, JobCounting, JobDetails, JobExtras, JobList, JobListing, JobQuery, JobScan, JobSlice, JobState,
    KeyKind, LocalName, LockAttempt, LockEngine, LockReply, LockRequest, Name, NewEvent, NextTime, Owners,
    Payload, QueueEngine, QueuePoll, QueueSettings, ReadFrom, Result, SavedOffset, ScheduleEngine,
    ScheduleQuery, SettingsEdit, SliceCounts, SliceEngine, Step, StepCall, StepReply, StepReset,
    StoredConsumer, StoredFailure, StoredSchedule, StreamEngine, StreamEvent, StreamInspection, Tables,
    TransactionEngine, WakeEngine, WakeReceiver, WorkerEngine, WorkflowEngine, engine,
};

use super::{Effect, FaultyEngine, transaction::FaultyTransaction};

/// The body of a method that makes one call on the wrapped engine.
macro_rules! send {
    ($this:ident, $call:ident, |$engine:ident, $faults:pat_param| $effect:expr) => {{
        let store = $this.store.clone();
        let $faults = Arc::clone(&$this.layer.0);
        let effect = async move {
            let $engine = engine(&store);
            $effect
        };
        $this.layer.send(stringify!($call), Box::pin(effect))
    }};
}

macro_rules! forward {
    ($($call:ident($($argument:ident: $type:ty),*) -> $value:ty;)*) => {$(
        fn $call(&self, $($argument: $type),*) -> BoxFuture<'_, Result<$value>> {
            send!(self, $call, |inner, _| inner.$call($($argument),*).await)
        }
    )*};
}

impl Engine for FaultyEngine {
    forward! {
        secret(name: Name, new: Vec<u8>) -> Vec<u8>;
    }

    fn kind(&self) -> &'static str {
        self.store.kind()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.store.counters()
    }

    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()> {
        engine(&self.store).sleep_until(time)
    }

    fn is_closed(&self) -> bool {
        self.store.is_closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        engine(&self.store).close()
    }
}

impl WakeEngine for FaultyEngine {
    forward! {
        notify(channel: Name, payload: Payload) -> ();
    }

    fn shares_wakes(&self) -> bool {
        self.safety_interval().is_some()
    }

    fn wake_others(&self, channel: Channel) {
        if engine(&self.store).shares_wakes() {
            engine(&self.store).wake_others(channel);
        } else {
            self.layer.0.wake_others(&channel);
        }
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        send!(self, listen, |inner, faults| {
            let wakes = inner.listen(channel.clone()).await?;
            Ok(faults.disturb_wakes(channel, wakes))
        })
    }

    fn wake_here(&self, channel: &Channel) {
        engine(&self.store).wake_here(channel);
    }

    fn safety_interval(&self) -> Option<Duration> {
        let injected = self.layer.0.safety_interval();
        injected.or(engine(&self.store).safety_interval())
    }

    fn note_lost_wake(&self) {
        engine(&self.store).note_lost_wake();
    }
}

impl QueueEngine for FaultyEngine {
    forward! {
        cancel(queue: Name, id: i64) -> bool;
        get_job(queue: Name, id: i64) -> Option<Job>;
        sweep_expired(queue: Name) -> u64;
        keep_journal(queue: Name, keep: bool) -> ();
        job_changes(queue: Name, job: i64, after: i64) -> Vec<StreamEvent>;
        report(queue: Name, claim: Claim, report: String) -> bool;
        next_ready(queue: Name) -> Option<NextTime>;
        redrive_all(queue: Name) -> u64;
        purge_dead(queue: Name) -> u64;
        controls() -> Controls;
        unused_places(queue: Name) -> Vec<i64>;
        take_places(queue: Name, holders: Vec<i64>) -> bool;
        enqueue(queue: Name, jobs: Vec<CheckedJob>) -> Vec<i64>;
        enqueue_or_find(queue: Name, job: CheckedJob) -> Enqueued;
        find_by_key(queue: Name, kind: KeyKind, key: String) -> Option<i64>;
        edit_settings(queue: Name, edit: SettingsEdit) -> QueueSettings;
        poll_queues(queues: Vec<Name>) -> Vec<QueuePoll>;
        find_claims(queue: Name, worker: LocalName, token: i64) -> Vec<(i64, Option<Crash>)>;
        set_attempts(queue: Name, claim: Claim, attempts: i64) -> ();
        add_options(queue: Name, claim: Claim, options: JobExtras) -> ();
        was_cancelled(claim: Claim) -> bool;
        absence(id: i64) -> AbsenceReason;
        blocked_keys() -> Vec<BlockedKeys>;
        report_result(queue: Name, claim: Claim, result: String) -> ();
        shorten_future_claims(queue: Name) -> ();
        run_now(queue: Name, id: i64) -> bool;
        delete_dead(queue: Name, id: i64) -> bool;
        forget_idempotency_keys(queue: Name) -> ();
    }

    fn longest_turn(&self) -> usize {
        engine(&self.store).longest_turn()
    }

    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        let answer = send!(self, exchange, |inner, faults| {
            let acks = exchange.acks.clone();
            let reply = inner.exchange(exchange).await?;
            for ((_, claim), _) in acks.iter().zip(&reply.acked).filter(|(_, was_valid)| **was_valid) {
                faults.observe(Effect::Acked(claim));
            }
            for claimed in reply.claims.iter().flat_map(|claim| &claim.jobs) {
                faults.observe(Effect::Claimed(claimed));
            }
            Ok(reply)
        });

        Box::pin(async move {
            let reply: ExchangeReply = answer.await?;
            for job in reply.claims.iter().flat_map(|claim| &claim.dead) {
                self.layer.0.observe(Effect::FailureHeard(job));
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
        let answer = send!(self, end_claim, |inner, faults| {
            let state = inner
                .end_claim(queue.clone(), claim.clone(), end.clone(), crash)
                .await?;
            let was_valid = state.is_some();
            if was_valid {
                faults.observe(Effect::Ended(&claim, &end));
            }

            let has_failed = was_valid && matches!(end, ClaimEnd::Retry { .. } | ClaimEnd::Fail(_));
            let failed = if has_failed {
                inner.get_job(queue, claim.id).await?
            } else {
                None
            };
            Ok((state, failed))
        });

        Box::pin(async move {
            let (state, failed) = answer.await?;
            if let Some(job) = &failed {
                self.layer.0.observe(Effect::FailureHeard(job));
            }
            Ok(state)
        })
    }

    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        send!(self, ack, |inner, faults| {
            let acked = inner.ack(queue, claims.clone()).await?;
            for (claim, _) in claims.iter().zip(&acked).filter(|(_, was_valid)| **was_valid) {
                faults.observe(Effect::Acked(claim));
            }
            Ok(acked)
        })
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        send!(self, heartbeat, |inner, faults| {
            let was_valid = inner.heartbeat(queue, claim.clone(), extend).await?;
            if was_valid {
                faults.observe(Effect::Renewed(&claim));
            }
            Ok(was_valid)
        })
    }
}

impl LockEngine for FaultyEngine {
    forward! {
        try_lock(name: Name, owner: LocalName, ttl: i64) -> LockAttempt;
        renew_lock(name: Name, fence: i64, ttl: i64) -> bool;
        release_lock(name: Name, fence: i64) -> bool;
        request_lock(request: LockRequest) -> LockReply;
        cancel_lock_request(name: Name, waiter: i64, holder: Option<LocalName>) -> ();
        release_lock_unflushed(name: Name, fence: i64) -> bool;
    }
}

impl ScheduleEngine for FaultyEngine {
    forward! {
        schedules(query: ScheduleQuery) -> Vec<StoredSchedule>;
        now() -> i64;
        unschedule(name: Name) -> bool;
        fire_schedules(lock: Name, fence: i64) -> Firing;
        pause_schedule(name: Name, paused: bool) -> bool;
        schedule(schedule: CheckedSchedule) -> Option<i64>;
        retract_schedule(name: Name, app: String, declaration: Option<i64>) -> bool;
        rewind_schedules() -> ();
    }
}

impl WorkerEngine for FaultyEngine {
    forward! {
        register_worker(id: i64, description: String) -> ();
        unregister_worker(id: i64) -> ();
        registered_workers() -> Vec<(String, i64)>;
        add_activity(queue: Name, activity: Activity) -> ();
        prune_queues(queues: Vec<Name>) -> Vec<NextTime>;
    }
}

impl WorkflowEngine for FaultyEngine {
    forward! {
        steps(queue: Name, job: i64, after: String) -> Option<Vec<Step>>;
        children(queue: Name, job: i64, step: Name, after: i64, limit: usize) -> Vec<Child>;
        redrive(queue: Name, id: i64, reset: StepReset) -> bool;
        cancel_with_children(queue: Name, id: i64) -> u64;
    }

    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        send!(self, step, |inner, faults| {
            let reply = inner.step(call.clone()).await?;
            if matches!(reply, StepReply::Stored(_)) {
                faults.observe(Effect::Step(&call));
            }
            Ok(reply)
        })
    }
}

impl StreamEngine for FaultyEngine {
    forward! {
        publish(stream: Name, events: Vec<NewEvent>) -> Vec<i64>;
        read(stream: Name, from: ReadFrom, limit: usize) -> Vec<StreamEvent>;
        save_offset(stream: Name, consumer: LocalName, offset: i64, from: RangeInclusive<i64>) -> SavedOffset;
        get_offset(stream: Name, consumer: LocalName) -> i64;
        trim_to(stream: Name, horizon: i64) -> u64;
        newest_offset(stream: Name) -> i64;
        consumer(stream: Name, consumer: LocalName) -> Option<StoredConsumer>;
        set_consumer_failure(stream: Name, consumer: LocalName, failure: Option<StoredFailure>) -> ();
        delete_consumer(stream: Name, consumer: LocalName, lock: Name) -> ConsumerDeletion;
        delete_stream(stream: Name) -> u64;
        inspect_streams(first: String, limit: u32) -> Vec<StreamInspection>;
        consumer_statuses(query: ConsumerQuery, limit: u32) -> Vec<ConsumerStatus>;
    }

    fn change_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        change: ConsumerChange,
    ) -> BoxFuture<'_, Result<bool>> {
        send!(self, change_consumer, |inner, faults| {
            let has_applied = inner.change_consumer(stream, consumer, change).await?;
            if has_applied {
                faults.observe(Effect::ConsumerChanged(change));
            }
            Ok(has_applied)
        })
    }
}

impl AdminEngine for FaultyEngine {
    forward! {
        inspect() -> Inspection;
        outline(counting: JobCounting) -> Inspection;
        owners() -> Owners;
        job_details(queue: Name, id: i64) -> Option<JobDetails>;
        scan_jobs(queue: Name, list: JobList) -> JobScan;
        count_jobs(queues: Vec<Name>) -> Vec<JobCount>;
        declined_jobs(queues: Vec<Name>) -> Vec<DeclinedJob>;
        list_jobs(query: JobQuery) -> JobListing;
        search_jobs(text: String, is_thorough: bool) -> FoundJobs;
        recent_activity(queues: Vec<Name>, minutes: i64) -> ActivityByQueue;
        oldest_snapshot() -> Option<HeldSnapshot>;
    }

    fn tables(&self) -> Option<&dyn Tables> {
        engine(&self.store).tables()
    }
}

impl TransactionEngine for FaultyEngine {
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        let layer = self.layer.clone();
        send!(self, begin, |inner, _| Ok(FaultyTransaction::around(
            inner.begin().await?,
            layer
        )))
    }

    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        engine(&self.store).continue_held(held)
    }

    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        engine(&self.store).join(transaction)
    }
}

macro_rules! bypass {
    ($($call:ident($($argument:ident: $type:ty),*) -> $value:ty;)*) => {$(
        fn $call(&self, $($argument: $type),*) -> BoxFuture<'_, Result<$value>> {
            engine(&self.store).$call($($argument),*)
        }
    )*};
}

// Slices meet no faults, because the history needs the count of each trim.
impl SliceEngine for FaultyEngine {
    bypass! {
        select_jobs(queue: Name, action: BulkAction) -> (Vec<i64>, i64);
        job_sizes(action: BulkAction, ids: Vec<i64>) -> Vec<ItemSize>;
        change_jobs(slice: JobSlice) -> SliceCounts;
        event_sizes(stream: Name, after: i64, horizon: i64, limit: u32) -> Vec<ItemSize>;
        trim_slice(stream: Name, offsets: RangeInclusive<i64>) -> u64;
        trim_consumed_slice(stream: Name, offsets: RangeInclusive<i64>) -> (u64, i64);
    }

    fn has_single_writer(&self) -> bool {
        engine(&self.store).has_single_writer()
    }
}
