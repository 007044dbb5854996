//! The interface of an engine. The types of this crate check names, options and payloads before they call it.

use std::{any::Any, ops::RangeInclusive, time::Duration};

use crate::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, Claimed, DeadPage, Error, ForeignTransaction,
    Inspection, Job, LocalName, Name, NewEvent, Payload, ReadFrom, Result, StreamEvent, WakeReceiver,
};

/// A coordination engine. Applications use it through a [`Store`](crate::Store).
///
/// Each operation is atomic, is durable when it resolves (CX-08), reads the clock once (CX-04), and goes on if its
/// future is dropped (CX-10). The [`outcome`](crate::Error::outcome) of an error says whether the work was undone.
pub trait Engine: Any + Send + Sync {
    /// The engine's name, as in URLs: `sqlite`, `postgres` or `memory`.
    fn kind(&self) -> &'static str;

    /// The counters of the engine's work since it was opened, by name.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Wakes the listeners of a channel in all processes (CW-01). If the payload does not fit, nothing is sent:
    /// [`PayloadTooLarge`](crate::Error::PayloadTooLarge).
    fn notify(&self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>>;

    /// Makes a receiver of a channel's wakes. It misses none from the moment at which this resolves.
    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>>;

    /// Wakes the receivers that this engine has made for a channel, without the database (CJ-03).
    fn wake_here(&self, channel: &Channel);

    /// Appends events, in order, and returns their offsets (CS-01, CS-03, CS-04).
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// At most `limit` events, ascending (CS-05), within a [`Budget`](crate::Budget).
    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Saves a consumer's offset if the one that was saved before is in `from`, or if there is none (CS-06). A negative
    /// offset counts as 0.
    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>>;

    /// A consumer's saved offset, or 0 (CS-06).
    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>>;

    /// Deletes the events up to and including `horizon`, and returns their number (CS-08).
    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>>;

    /// Stores jobs and returns their ids, in order (CQ-09).
    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Claims at most `n` jobs within a [`Budget`](crate::Budget), in the contract's order (CQ-02), and marks them with
    /// `token`. Before that, it moves jobs to dead that have a [reason](crate::death_reason) for it.
    fn claim(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
        n: usize,
    ) -> BoxFuture<'_, Result<Vec<Claimed>>>;

    /// Deletes the jobs whose claims are still valid, in one transaction. The answer says for each claim whether it
    /// was (CQ-03, CQ-06).
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>>;

    /// Ends a valid claim: the job is pending again and can be claimed after `delay` seconds. If no attempt is left,
    /// it is dead, with this error or [`MAX_ATTEMPTS`](crate::last_error::MAX_ATTEMPTS) (CQ-03).
    fn retry(
        &self,
        queue: Name,
        claim: Claim,
        error: Option<String>,
        delay: i64,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Ends a valid claim: the job is dead, with this error or [`FAILED`](crate::last_error::FAILED) (CQ-03).
    fn fail(&self, queue: Name, claim: Claim, error: Option<String>) -> BoxFuture<'_, Result<bool>>;

    /// Ends a valid claim: the job is pending at its old `run_at`, and the attempt does not count.
    fn release(&self, queue: Name, claim: Claim) -> BoxFuture<'_, Result<bool>>;

    /// Moves the deadline of a valid claim to `extend` seconds from now (CQ-03).
    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes a job that is not dead, claimed or not (CQ-06). Wakes [`channels::taken`](crate::channels::taken) if a worker
    /// has claimed it.
    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// A job of this queue, dead or not (CQ-05).
    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>>;

    /// Moves all jobs of the queue to dead that have a [reason](crate::death_reason) for it, and returns their
    /// number. Deletes dead jobs whose retention has ended (CQ-05, CQ-06). Wakes
    /// [`channels::taken`](crate::channels::taken) if it has moved any.
    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Lets jobs that are enqueued from now on be in the queue's journal, or not (CJ-15).
    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>>;

    /// The changes of a job in the queue's journal after this offset, ascending, within a [`Budget`](crate::Budget). Only an empty
    /// answer is the end.
    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Adds a report to the journal, if the job is in one. `report` is JSON. Returns whether the claim is valid.
    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>>;

    /// The time of the next claimable job: now if there is one already, `None` if there is nothing to wait for
    /// (CQ-07). Jobs without attempts, and jobs that will expire before, do not count.
    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>>;

    /// Dead jobs, ordered by id (CI-02), within a [`Budget`](crate::Budget).
    fn dead_jobs(&self, queue: Name, page: DeadPage) -> BoxFuture<'_, Result<Vec<Job>>>;

    /// Makes a dead job pending again, and returns whether the job was there (CI-02). It can be claimed at once, with
    /// all attempts and no expiry, and keeps its id and `last_error`.
    fn redrive(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Redrives all dead jobs of the queue and returns their number (CI-02).
    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Deletes all dead jobs of the queue and returns their number (CI-02).
    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Takes a lock that nobody holds, with a fence greater than every earlier one of this name. If this owner
    /// already holds the lock, nothing changes (CL-01 to CL-03).
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>>;

    /// Gives a lock a full new ttl, if it is still held under this fence (CL-01).
    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>>;

    /// Releases a lock, if it is still held under this fence (CL-01). The store remembers the fence. Wakes
    /// [`channels::released`](crate::channels::released).
    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>>;

    /// Adds or changes a schedule (CD-01, CD-03), and returns its next boundary. Wakes
    /// [`channels::schedules`](crate::channels::schedules).
    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<i64>>;

    /// Removes a schedule and returns whether it was there. Wakes
    /// [`channels::schedules`](crate::channels::schedules).
    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>>;

    /// Enqueues a job for each boundary that has passed and advances the schedules, in one transaction (CD-03). Does
    /// nothing unless this lock is still held under this fence.
    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>>;

    /// The contents of the store, counted (CI-01).
    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>>;

    /// Begins a transaction (CT-01).
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>>;

    /// Works in a transaction that an application has opened with its own driver (CJ-01).
    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        Err(Error::not_joined(self.kind(), transaction.database()))
    }

    /// Resolves when the store's clock shows this time.
    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()>;

    /// The interval at which waiting code reads again without a wake, if wakes can be lost (CW-05).
    fn safety_interval(&self) -> Option<Duration> {
        None
    }

    /// Counts a lost wake: a read after the safety interval found something (CW-05).
    fn note_lost_wake(&self) {}

    /// Returns `true` if all later calls will fail, because the store was closed or its database is gone.
    fn is_closed(&self) -> bool;

    /// Closes the store. Submitted work is finished and answered, receivers end, and later calls return
    /// [`Closed`](crate::Error::Closed).
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// The work of an engine within a transaction: its own, or one that an application has opened (CJ-01).
pub trait EngineEffects: Send {
    /// Stores jobs, which become visible with the commit, and returns their ids, in order.
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Like [`Engine::ack`]. No other worker gets the jobs unless the transaction is undone.
    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>>;

    /// Appends events, in order, and returns their offsets. Other publishers of the stream wait for the end of the
    /// transaction, so that the order of commits is the order of offsets (CS-04).
    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Appends events, in order. The commit assigns their offsets, so that nobody waits for the transaction (CS-04).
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

    /// Like [`Engine::get_offset`], with the transaction's own writes.
    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>>;

    /// Like [`Engine::get_job`], with the transaction's own writes.
    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>>;

    /// Like [`Engine::read`], with the transaction's own writes.
    fn read(&mut self, stream: Name, from: ReadFrom, limit: usize)
    -> BoxFuture<'_, Result<Vec<StreamEvent>>>;
}

/// A transaction of an engine. Dropping it rolls back (CT-03).
pub trait EngineTransaction: EngineEffects + Any {
    /// Wakes the listeners of one of the store's own channels after the commit.
    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>>;

    /// Commits. The writes are durable when this resolves.
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>>;

    /// Undoes the transaction, and resolves when others no longer wait for it.
    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>>;
}

/// The result of saving a consumer's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SavedOffset {
    /// The offset that is saved now.
    Now(i64),
    /// The offset is beyond the newest one of the stream, which this is. Nothing was saved.
    BeyondNewest(i64),
}

impl SavedOffset {
    /// The range for [`Engine::save_offset`] by which offsets never go back: the lower ones.
    pub fn below(offset: i64) -> RangeInclusive<i64> {
        0..=offset.saturating_sub(1)
    }

    /// The offset that is saved now, or the error for `offset`, which was refused.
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

/// A time in the future, as an engine answers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextTime {
    /// The time, in unix seconds of the store's clock.
    pub at: i64,
    /// The distance from the engine's answer to that time. Needed when the store's clock is another host's.
    pub wait: Duration,
}

impl NextTime {
    /// A time by a clock of this host that shows `now`.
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
        /// The time at which the lock expires. If the same owner held the lock before, its ttl does not start again
        /// (CL-02).
        until: NextTime,
    },
    /// Another owner holds the lock, which expires at this time unless it is renewed.
    HeldByOther(NextTime),
}

/// The result of firing the schedules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Firing {
    /// The lock is not held any more. Nothing was done.
    LockLost,
    /// A job was enqueued for each boundary that had passed.
    Fired {
        /// The number of jobs.
        jobs: u64,
        /// The earliest next boundary of all schedules, without the unknown ones.
        next: Option<NextTime>,
        /// Schedules that are due but did not fire, because this host cannot read their specifications. It may not know
        /// their time zones (CJ-13).
        unknown: Vec<String>,
    },
}
