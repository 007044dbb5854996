//! An engine that differs from another one in a few calls.

use std::{any::Any, ops::RangeInclusive, time::Duration};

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
    TransactionEngine, WakeEngine, WakeReceiver, WorkerEngine, WorkflowEngine,
};

type Reply<'e, T> = BoxFuture<'e, Result<T>>;

/// The engine that a [`Wrapper`] describes.
pub struct Wrapped<W>(pub W);

macro_rules! calls {
    ($($subject:ident {
        $($call:ident $(<$lifetime:lifetime>)? ($($argument:ident: $type:ty),*) $(-> $answer:ty)?;)*
    })*) => {
        /// Has every call of an engine, and passes those that it does not override to another engine.
        #[expect(missing_docs, reason = "the engine's traits document the calls")]
        pub trait Wrapper: Any + Send + Sync {
            /// The engine that gets the calls.
            fn inner(&self) -> &dyn Engine;

            $($(fn $call $(<$lifetime>)? (&self, $($argument: $type),*) $(-> $answer)? {
                self.inner().$call($($argument),*)
            })*)*
        }

        $(impl<W: Wrapper> $subject for Wrapped<W> {
            $(fn $call $(<$lifetime>)? (&self, $($argument: $type),*) $(-> $answer)? {
                self.0.$call($($argument),*)
            })*
        })*
    };
}

calls! {
    Engine {
        kind() -> &'static str;
        counters() -> Vec<(&'static str, u64)>;
        secret(name: Name, new: Vec<u8>) -> Reply<'_, Vec<u8>>;
        sleep_until(time: NextTime) -> BoxFuture<'static, ()>;
        is_closed() -> bool;
        close() -> BoxFuture<'_, ()>;
    }
    WakeEngine {
        notify(channel: Name, payload: Payload) -> Reply<'_, ()>;
        listen(channel: Channel) -> Reply<'_, WakeReceiver>;
        wake_here(channel: &Channel);
        safety_interval() -> Option<Duration>;
        note_lost_wake();
        shares_wakes() -> bool;
        wake_others(channel: Channel);
    }
    StreamEngine {
        publish(stream: Name, events: Vec<NewEvent>) -> Reply<'_, Vec<i64>>;
        read(stream: Name, from: ReadFrom, limit: usize) -> Reply<'_, Vec<StreamEvent>>;
        save_offset(stream: Name, consumer: LocalName, offset: i64, from: RangeInclusive<i64>) -> Reply<'_, SavedOffset>;
        get_offset(stream: Name, consumer: LocalName) -> Reply<'_, i64>;
        trim_to(stream: Name, horizon: i64) -> Reply<'_, u64>;
        newest_offset(stream: Name) -> Reply<'_, i64>;
        consumer(stream: Name, consumer: LocalName) -> Reply<'_, Option<StoredConsumer>>;
        change_consumer(stream: Name, consumer: LocalName, change: ConsumerChange) -> Reply<'_, bool>;
        set_consumer_failure(stream: Name, consumer: LocalName, failure: Option<StoredFailure>) -> Reply<'_, ()>;
        delete_consumer(stream: Name, consumer: LocalName, lock: Name) -> Reply<'_, ConsumerDeletion>;
        delete_stream(stream: Name) -> Reply<'_, u64>;
        inspect_streams(first: String, limit: u32) -> Reply<'_, Vec<StreamInspection>>;
        consumer_statuses(query: ConsumerQuery, limit: u32) -> Reply<'_, Vec<ConsumerStatus>>;
    }
    QueueEngine {
        ack(queue: Name, claims: Vec<Claim>) -> Reply<'_, Vec<bool>>;
        heartbeat(queue: Name, claim: Claim, extend: i64) -> Reply<'_, bool>;
        cancel(queue: Name, id: i64) -> Reply<'_, bool>;
        get_job(queue: Name, id: i64) -> Reply<'_, Option<Job>>;
        sweep_expired(queue: Name) -> Reply<'_, u64>;
        keep_journal(queue: Name, keep: bool) -> Reply<'_, ()>;
        job_changes(queue: Name, job: i64, after: i64) -> Reply<'_, Vec<StreamEvent>>;
        report(queue: Name, claim: Claim, report: String) -> Reply<'_, bool>;
        next_ready(queue: Name) -> Reply<'_, Option<NextTime>>;
        redrive_all(queue: Name) -> Reply<'_, u64>;
        purge_dead(queue: Name) -> Reply<'_, u64>;
        controls() -> Reply<'_, Controls>;
        unused_places(queue: Name) -> Reply<'_, Vec<i64>>;
        take_places(queue: Name, holders: Vec<i64>) -> Reply<'_, bool>;
        enqueue(queue: Name, jobs: Vec<CheckedJob>) -> Reply<'_, Vec<i64>>;
        enqueue_or_find(queue: Name, job: CheckedJob) -> Reply<'_, Enqueued>;
        find_by_key(queue: Name, kind: KeyKind, key: String) -> Reply<'_, Option<i64>>;
        edit_settings(queue: Name, edit: SettingsEdit) -> Reply<'_, QueueSettings>;
        poll_queues(queues: Vec<Name>) -> Reply<'_, Vec<QueuePoll>>;
        longest_turn() -> usize;
        exchange(exchange: Exchange) -> Reply<'_, ExchangeReply>;
        find_claims(queue: Name, worker: LocalName, token: i64) -> Reply<'_, Vec<(i64, Option<Crash>)>>;
        end_claim(queue: Name, claim: Claim, end: ClaimEnd, crash: Option<Crash>) -> Reply<'_, Option<JobState>>;
        set_attempts(queue: Name, claim: Claim, attempts: i64) -> Reply<'_, ()>;
        add_options(queue: Name, claim: Claim, options: JobExtras) -> Reply<'_, ()>;
        was_cancelled(claim: Claim) -> Reply<'_, bool>;
        absence(id: i64) -> Reply<'_, AbsenceReason>;
        blocked_keys() -> Reply<'_, Vec<BlockedKeys>>;
        report_result(queue: Name, claim: Claim, result: String) -> Reply<'_, ()>;
        shorten_future_claims(queue: Name) -> Reply<'_, ()>;
        run_now(queue: Name, id: i64) -> Reply<'_, bool>;
        delete_dead(queue: Name, id: i64) -> Reply<'_, bool>;
        forget_idempotency_keys(queue: Name) -> Reply<'_, ()>;
    }
    LockEngine {
        try_lock(name: Name, owner: LocalName, ttl: i64) -> Reply<'_, LockAttempt>;
        renew_lock(name: Name, fence: i64, ttl: i64) -> Reply<'_, bool>;
        release_lock(name: Name, fence: i64) -> Reply<'_, bool>;
        request_lock(request: LockRequest) -> Reply<'_, LockReply>;
        cancel_lock_request(name: Name, waiter: i64, holder: Option<LocalName>) -> Reply<'_, ()>;
        release_lock_unflushed(name: Name, fence: i64) -> Reply<'_, bool>;
    }
    ScheduleEngine {
        schedules(query: ScheduleQuery) -> Reply<'_, Vec<StoredSchedule>>;
        now() -> Reply<'_, i64>;
        unschedule(name: Name) -> Reply<'_, bool>;
        fire_schedules(lock: Name, fence: i64) -> Reply<'_, Firing>;
        pause_schedule(name: Name, paused: bool) -> Reply<'_, bool>;
        schedule(schedule: CheckedSchedule) -> Reply<'_, Option<i64>>;
        retract_schedule(name: Name, app: String, declaration: Option<i64>) -> Reply<'_, bool>;
        rewind_schedules() -> Reply<'_, ()>;
    }
    WorkerEngine {
        register_worker(id: i64, description: String) -> Reply<'_, ()>;
        unregister_worker(id: i64) -> Reply<'_, ()>;
        registered_workers() -> Reply<'_, Vec<(String, i64)>>;
        add_activity(queue: Name, activity: Activity) -> Reply<'_, ()>;
        prune_queues(queues: Vec<Name>) -> Reply<'_, Vec<NextTime>>;
    }
    WorkflowEngine {
        step(call: StepCall) -> Reply<'_, StepReply>;
        steps(queue: Name, job: i64, after: String) -> Reply<'_, Option<Vec<Step>>>;
        children(queue: Name, job: i64, step: Name, after: i64, limit: usize) -> Reply<'_, Vec<Child>>;
        redrive(queue: Name, id: i64, reset: StepReset) -> Reply<'_, bool>;
        cancel_with_children(queue: Name, id: i64) -> Reply<'_, u64>;
    }
    TransactionEngine {
        begin() -> Reply<'_, Box<dyn EngineTransaction>>;
        continue_held(held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>>;
        join<'t>(transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>>;
    }
    AdminEngine {
        inspect() -> Reply<'_, Inspection>;
        outline(counting: JobCounting) -> Reply<'_, Inspection>;
        owners() -> Reply<'_, Owners>;
        job_details(queue: Name, id: i64) -> Reply<'_, Option<JobDetails>>;
        scan_jobs(queue: Name, list: JobList) -> Reply<'_, JobScan>;
        count_jobs(queues: Vec<Name>) -> Reply<'_, Vec<JobCount>>;
        declined_jobs(queues: Vec<Name>) -> Reply<'_, Vec<DeclinedJob>>;
        list_jobs(query: JobQuery) -> Reply<'_, JobListing>;
        search_jobs(text: String, is_thorough: bool) -> Reply<'_, FoundJobs>;
        recent_activity(queues: Vec<Name>, minutes: i64) -> Reply<'_, ActivityByQueue>;
        oldest_snapshot() -> Reply<'_, Option<HeldSnapshot>>;
        tables() -> Option<&dyn Tables>;
    }
    SliceEngine {
        has_single_writer() -> bool;
        select_jobs(queue: Name, action: BulkAction) -> Reply<'_, (Vec<i64>, i64)>;
        job_sizes(action: BulkAction, ids: Vec<i64>) -> Reply<'_, Vec<ItemSize>>;
        change_jobs(slice: JobSlice) -> Reply<'_, SliceCounts>;
        event_sizes(stream: Name, after: i64, horizon: i64, limit: u32) -> Reply<'_, Vec<ItemSize>>;
        trim_slice(stream: Name, offsets: RangeInclusive<i64>) -> Reply<'_, u64>;
        trim_consumed_slice(stream: Name, offsets: RangeInclusive<i64>) -> Reply<'_, (u64, i64)>;
    }
}
