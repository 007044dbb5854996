//! The interface of an engine. The types of this crate check names, options and payloads before they call it.
//!
//! An *engine* is the storage backend of a `Store`, such as SQLite, PostgreSQL or memory. Ids such as `CX-08` name
//! rules in `docs/contracts/coordination.md`.
//!
//! A *stream* is an append-only log, in which each event has an *offset*. A *consumer* is a named reader that saves its
//! offset. A *wake* is a hint on a channel to read again, which may be lost or repeated. A `Budget` limits the items
//! and bytes of one response, so a short response does not mean that nothing is left.
//!
//! A *claim* is a worker's exclusive hold on a job until a deadline. It is *valid* until it ends or expires, and its
//! *token* is a number that tells it from the job's other claims. A *dead* job has failed permanently or expired, and a
//! *redrive* makes it pending again. Any other unfinished job is *live*. A *step* is a named part of a job whose result
//! is saved. A queue's *journal* is a stream of its jobs' changes.
//!
//! A *fence* is a lock's fencing token, which increases with each new holder. A *boundary* is a time at which a
//! schedule is due. Times and durations of type `i64` are in seconds.
//!
//! A *database handle* is an open database, which an engine can share with other components, such as the event store.

mod derived_calls;
pub(crate) mod fallback;
pub(crate) mod full;

use std::{any::Any, ops::RangeInclusive, sync::Arc, time::Duration};

use self::full::FullEngine;
use crate::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, Claimed, Controls, DeadPage, Error,
    ForeignTransaction, Inspection, Job, JobPage, LocalName, Name, NewEvent, Outcome, Payload, QueueSettings,
    ReadFrom, Result, SettingsChange, Step, StepCall, StepReply, StreamEvent, WakeReceiver,
    queues::extras::FullJob,
};

/// Returns the error for an operation that an engine does not implement. `what` completes "this engine cannot".
pub(crate) fn lacking<T>(what: &str) -> BoxFuture<'static, Result<T>> {
    let reason = format!("this engine cannot {what}");
    Box::pin(async { Err(Error::database(reason, Outcome::Aborted)) })
}

/// A coordination engine. Applications use it through a [`Store`](crate::Store).
///
/// Each operation is atomic, is durable when it resolves (CX-08), reads the clock once (CX-04), and continues if
/// its future is dropped (CX-10). An error's [`outcome`](crate::Error::outcome) says whether the work was rolled
/// back.
///
/// # Your own engine
///
/// Esker's engines have further calls, which are internal. An engine of your own lacks them, even if it only wraps
/// one of Esker's. Streams, queues, locks, schedules and steps work on it, with these differences:
///
/// - Retention deletes nothing, and no worker or activity is recorded, so the dashboard shows neither.
/// - A job with a tenant, an idempotency key or attempts per step is refused, and so is a schedule with `latest_only`.
/// - Listing or cancelling children, `redrive_from`, `run_now`, searching jobs, deleting one dead job, finding a job
///   by its key, `enqueue_or_find` with a key, and the declarations of Python and Node apps fail with an error.
/// - Deleting a consumer or a stream, and `trim_consumed`, fail too. Consumers' failures and lag are not shown.
/// - A worker makes one call for each of its queues, and they take turns whatever their priorities are (CQ-20).
/// - If the answer to a claim is lost, its jobs wait for their visibility timeout, and lose an attempt (CQ-03).
/// - Crashes of processes are not stored (CJ-21), and a clock that is set back is not noticed (CX-14).
/// - A job that a claim marks as dead reaches neither the log nor the error hooks (CJ-46), and a last attempt that
///   ends in a crash is not repeated (CJ-47).
/// - The waiters for a lock poll, and get it in no particular order (CL-05).
/// - Bulk operations are one transaction each (CX-16), and the store cannot be copied (CX-15).
pub trait Engine: Any + Send + Sync {
    /// The engine's name, as in URLs: `sqlite`, `postgres` or `memory`.
    fn kind(&self) -> &'static str;

    /// Returns the engine's named counters, accumulated since it was opened.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Wakes the listeners of a channel in all processes (CW-01). If the payload is too large, sends nothing and
    /// returns [`PayloadTooLarge`](crate::Error::PayloadTooLarge).
    fn notify(&self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>>;

    /// Returns a receiver for a channel's wakes. Once this resolves, the receiver misses none.
    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>>;

    /// Wakes this engine's own receivers for a channel, bypassing the database (CJ-03).
    fn wake_here(&self, channel: &Channel);

    /// Appends events, in order, and returns their offsets (CS-01, CS-03, CS-04).
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Reads up to `limit` events in ascending order (CS-05), within a [`Budget`](crate::Budget).
    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Saves a consumer's offset if the previously saved offset is in `from`, or if there is none (CS-06). A
    /// negative offset is treated as 0.
    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>>;

    /// A consumer's saved offset, or 0 (CS-06).
    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>>;

    /// Deletes the events up to and including `horizon`, and returns how many were deleted (CS-08).
    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>>;

    /// Stores jobs and returns their ids, in order (CQ-09).
    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Claims up to `n` jobs within a [`Budget`](crate::Budget), in the contract's order (CQ-02), and marks them
    /// with `token`. Before claiming, it marks jobs as dead where a [reason](crate::death_reason) applies.
    fn claim(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
        n: usize,
    ) -> BoxFuture<'_, Result<Vec<Claimed>>>;

    /// Deletes the jobs whose claims are still valid, in one transaction. Returns whether each claim was valid
    /// (CQ-03, CQ-06).
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>>;

    /// Ends a valid claim: the job is pending again and can be claimed after `delay` seconds. If no attempt is left, it
    /// is dead, with this error or [`MAX_ATTEMPTS`](crate::queues::last_error::MAX_ATTEMPTS) (CQ-03).
    ///
    /// Returns whether the claim was valid, as `fail`, `release`, `heartbeat` and `snooze` do.
    fn retry(
        &self,
        queue: Name,
        claim: Claim,
        error: Option<String>,
        delay: i64,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Ends a valid claim: the job is dead, with this error or [`FAILED`](crate::queues::last_error::FAILED) (CQ-03).
    fn fail(&self, queue: Name, claim: Claim, error: Option<String>) -> BoxFuture<'_, Result<bool>>;

    /// Ends a valid claim: the job is pending at its old `run_at`, and the attempt does not count.
    fn release(&self, queue: Name, claim: Claim) -> BoxFuture<'_, Result<bool>>;

    /// Moves the deadline of a valid claim to `extend` seconds from now (CQ-03).
    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes a live job, claimed or not, and returns whether there was one (CQ-06). If a worker has claimed it, wakes
    /// [`channels::taken`](crate::wakes::channels::taken), which makes workers check whether they have lost a job.
    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Looks up a live or dead job in the queue (CQ-05).
    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>>;

    /// Marks all of the queue's jobs as dead where a [reason](crate::death_reason) applies, and returns the count.
    /// Deletes dead jobs that are past their retention period (CQ-05, CQ-06). Wakes
    /// [`channels::taken`](crate::wakes::channels::taken) if it marked any job.
    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Turns the queue's journal on or off for jobs that are enqueued from now on (CJ-15).
    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>>;

    /// Reads a job's changes from the queue's journal after this offset, in ascending order, within a
    /// [`Budget`](crate::Budget). Only an empty result marks the end.
    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Stores `report`, which is JSON, as the job's progress, and appends it to the journal if the job is journaled
    /// (CJ-26). Returns whether the claim is valid.
    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>>;

    /// Returns when the next job can be claimed: now if one is already claimable, or `None` if there is nothing to
    /// wait for (CQ-07). Ignores jobs with no attempts left, and jobs that will expire first.
    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>>;

    /// Dead jobs, ordered by id (CI-02), within a [`Budget`](crate::Budget).
    fn dead_jobs(&self, queue: Name, page: DeadPage) -> BoxFuture<'_, Result<Vec<Job>>>;

    /// Makes a dead job pending again, and returns whether it did (CI-02). The job can be claimed
    /// immediately, has its attempts reset and no expiry, and keeps its id and `last_error`. It stays dead while another job has its
    /// unique key.
    fn redrive(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Redrives the dead jobs of the queue, the lowest id first, and returns how many are pending again (CI-02).
    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Deletes all dead jobs in the queue and returns how many there were (CI-02).
    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Acquires a free lock, with a fence greater than every earlier fence for this name. If this owner already
    /// holds the lock, nothing changes (CL-01 to CL-03).
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>>;

    /// Gives a lock a full new ttl, if it is still held under this fence (CL-01).
    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>>;

    /// Releases a lock, if it is still held under this fence (CL-01). The store remembers the fence.
    ///
    /// The release of the scheduler's lock wakes a [channel](crate::wakes::channels::released).
    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>>;

    /// Adds or changes a schedule (CD-01, CD-03), and returns its next boundary. Wakes
    /// [`channels::schedules`](crate::wakes::channels::schedules).
    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<i64>>;

    /// Removes a schedule and returns whether it existed. Wakes
    /// [`channels::schedules`](crate::wakes::channels::schedules).
    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>>;

    /// Enqueues a job for each boundary that has passed and advances the schedules, in one transaction (CD-03). Does
    /// nothing unless this lock is still held under this fence.
    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>>;

    /// Returns a summary of the store's contents (CI-01).
    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>>;

    /// Begins a transaction (CT-01).
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>>;

    /// Continues a transaction that another component, such as the event store, has begun on this engine's database
    /// handle. `held` is the handle's own transaction, with its type erased. Returns `None` if it belongs to another
    /// handle.
    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        let _ = held;
        None
    }

    /// Joins a transaction that an application has opened with its own driver (CJ-01).
    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        Err(Error::not_joined(self.kind(), transaction.database()))
    }

    /// Returns the secret with this name. If there is none, it stores `new` and returns that, so all processes agree on
    /// one value, such as a signing key (CX-11).
    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        let _ = (name, new);
        let reason = format!("the engine `{}` cannot keep secrets", self.kind());
        Box::pin(async { Err(Error::database(reason, Outcome::Aborted)) })
    }

    /// Like [`claim`](Self::claim), but stops after the first *suspect*: a job that is on its last attempt after an
    /// expired claim or a crash of its whole worker, and so may have caused that crash.
    ///
    /// The flag is `true` if the last returned job is a suspect, which the worker then runs alone (CJ-21). Only a queue
    /// that [isolates](QueueSettings::isolate) has suspects.
    fn claim_marked(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
        n: usize,
    ) -> BoxFuture<'_, Result<(Vec<Claimed>, bool)>> {
        Box::pin(async move { Ok((self.claim(queue, worker, token, n).await?, false)) })
    }

    /// Like [`next_ready`](Self::next_ready), but no later than the time at which a claim would mark a job as dead (CQ-07).
    fn next_work(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.next_ready(queue)
    }

    /// Ends a valid claim: the job is pending again after `delay` seconds, and the attempt does not count (CQ-15).
    fn snooze(&self, queue: Name, claim: Claim, delay: i64) -> BoxFuture<'_, Result<bool>> {
        let _ = (queue, claim, delay);
        lacking("snooze jobs")
    }

    /// Changes the settings in a queue's [`Gate`](crate::Gate), which enforces its pause and its limits. Wakes the
    /// queue and [`channels::taken`](crate::wakes::channels::taken), and returns the new settings (CQ-11).
    fn configure(&self, queue: Name, change: SettingsChange) -> BoxFuture<'_, Result<QueueSettings>> {
        let _ = (queue, change);
        lacking("configure queues")
    }

    /// Pauses or resumes a schedule, and returns whether it exists (CD-04). Wakes [`channels::schedules`](crate::wakes::channels::schedules).
    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        let _ = (name, paused);
        lacking("pause schedules")
    }

    /// Returns the settings of the queues, and the paused schedules.
    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        Box::pin(async { Ok(Controls::default()) })
    }

    /// Jobs that are not dead, ordered by id (CI-03), within a [`Budget`](crate::Budget).
    fn live_jobs(&self, queue: Name, page: JobPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        let _ = (queue, page);
        lacking("list jobs")
    }

    /// Performs one action on a step of a job, such as saving its result (CP-01 to CP-06).
    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        let _ = call;
        lacking("keep steps")
    }

    /// The steps of a live or dead job whose names come after this one, ordered by name, within a [`Budget`](crate::Budget).
    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Vec<Step>>> {
        let _ = (queue, job, after);
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns this engine with its internal calls if it is one of Esker's own, and otherwise `None`.
    #[doc(hidden)]
    fn into_full(self: Arc<Self>) -> Option<Arc<dyn FullEngine>> {
        None
    }

    /// Resolves when the store's clock reaches this time.
    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()>;

    /// The interval at which waiting code polls as a fallback, if wakes can be lost (CW-05).
    fn safety_interval(&self) -> Option<Duration> {
        None
    }

    /// Counts a lost wake: a read after the safety interval found something (CW-05).
    fn note_lost_wake(&self) {}

    /// Returns `true` if all later calls will fail, because the store was closed or its database is gone.
    fn is_closed(&self) -> bool;

    /// Closes the store. Work that was already submitted completes and returns its result, receivers end, and later
    /// calls return [`Closed`](crate::Error::Closed).
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// The operations that an engine performs inside a transaction, either its own or one that an application has
/// opened (CJ-01).
pub trait EngineEffects: Send {
    /// Stores jobs, which become visible with the commit, and returns their ids, in order.
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Like [`Engine::ack`]. No other worker gets the jobs unless the transaction is rolled back.
    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>>;

    /// Appends events, in order, and returns their offsets. Other publishers to the stream block until the
    /// transaction ends, which keeps offsets in commit order (CS-04).
    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Appends events, in order. Their offsets are assigned at commit, so the transaction does not block other
    /// publishers (CS-04).
    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>>;

    /// Wakes the listeners of a channel after the commit (CW-01).
    fn notify(&mut self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>>;

    /// Like [`Engine::save_offset`]. The newest offset includes the transaction's own events.
    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>>;

    /// Like [`Engine::get_offset`], but sees the transaction's own writes.
    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>>;

    /// Like [`Engine::get_job`], but sees the transaction's own writes.
    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>>;

    /// Like [`Engine::read`], but sees the transaction's own writes.
    fn read(&mut self, stream: Name, from: ReadFrom, limit: usize)
    -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Like [`Engine::step`]. Other calls that write the step wait until the transaction ends.
    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        let _ = call;
        lacking("keep steps")
    }

    /// Like [`enqueue`](Self::enqueue), with the options that only Esker's engines store, such as a tenant. The default
    /// refuses a job that has any.
    #[doc(hidden)]
    fn enqueue_full(&mut self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        match jobs.into_iter().map(FullJob::into_plain).collect() {
            Ok(jobs) => self.enqueue(queue, jobs),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }
}

/// An engine's transaction. Dropping it rolls it back (CT-03).
pub trait EngineTransaction: EngineEffects + Any {
    /// Returns the database handle's own transaction, with its type erased, so that other components can write in it
    /// too. Returns `None` if the engine has no such transaction.
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        None
    }

    /// Wakes the listeners of one of the store's own channels after the commit.
    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>>;

    /// Commits. The writes are durable when this resolves.
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>>;

    /// Rolls the transaction back, and resolves once it no longer blocks others.
    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>>;
}

/// The result of saving a consumer's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SavedOffset {
    /// The offset that is saved now.
    Now(i64),
    /// The offset is beyond the stream's newest offset, which this variant holds. Nothing was saved.
    BeyondNewest(i64),
}

impl SavedOffset {
    /// Returns the range of lower offsets. Pass it to [`Engine::save_offset`] so that a saved offset never
    /// decreases.
    pub fn below(offset: i64) -> RangeInclusive<i64> {
        0..=offset.saturating_sub(1)
    }

    /// Returns the offset that is now saved, or an error if `offset` was rejected.
    pub fn check(self, stream: &Name, offset: i64) -> Result<i64> {
        match self {
            Self::Now(saved) => Ok(saved),
            Self::BeyondNewest(newest) => Err(Error::OffsetBeyondNewest {
                stream: stream.to_string(),
                offset,
                newest,
            }),
        }
    }
}

/// A future time, as reported by an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextTime {
    /// The time, in unix seconds of the store's clock.
    pub at: i64,
    /// How far away that time was when the engine responded. Needed when the store's clock is on another host.
    pub wait: Duration,
}

impl NextTime {
    /// Creates a time from a local clock that currently reads `now`.
    pub fn new(at: i64, now: i64) -> Self {
        let wait = u64::try_from(at.saturating_sub(now)).unwrap_or(0);
        Self {
            at,
            wait: Duration::from_secs(wait),
        }
    }
}

/// The result of an attempt to take a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockAttempt {
    /// The owner holds the lock.
    Held {
        /// The lock's fence.
        fence: i64,
        /// When the lock expires. If the same owner already held the lock, its ttl is not reset (CL-02).
        until: NextTime,
    },
    /// Another owner holds the lock, which expires at this time unless it is renewed.
    HeldByOther(NextTime),
}

/// The result of firing the schedules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Firing {
    /// The lock is no longer held. Nothing was done.
    LockLost,
    /// A job was enqueued for each boundary that had passed.
    Fired {
        /// The number of jobs.
        jobs: u64,
        /// The earliest next boundary of all schedules, except those in `unknown`.
        next: Option<NextTime>,
        /// Schedules that are due but did not fire, because this host cannot parse their specifications. For
        /// example, it may not know their time zones (CJ-13).
        unknown: Vec<String>,
    },
}
