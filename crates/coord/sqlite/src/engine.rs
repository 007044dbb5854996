//! The SQLite engine of the coordination store, which has job queues, streams, locks and schedules. Each operation is
//! one write or one read of the database handle (`Database`).
//!
//! The database handle owns the connections, and commits concurrent writes together (a *group commit*). A *wake* is a
//! hint to the listeners of a channel that they should read again, sent after the commit. A *held* transaction is one
//! that the caller keeps open across several calls, while all other writes wait.
//!
//! `Engine` is the public interface of an engine, and documents each method. `FullEngine` adds the internal calls,
//! which are in the `engine.rs` of each subject's folder, such as `queues/engine.rs`.

use std::{any::Any, ops::RangeInclusive, path::Path, time::Duration};

use esker_coord_api::{
    BoxFuture, Channel, Claim, Clock, Controls, DeadPage, Engine, EngineEffects, EngineTransaction, Firing,
    ForeignTransaction, Inspection, Job, JobPage, LocalName, LockAttempt, Name, NewEvent, NextTime, Payload,
    ReadFrom, Result, SavedOffset, Step, StepAction, StepCall, StepReply, StreamEvent, WakeReceiver,
    channels, internal::FullEngine,
};
use esker_db_sqlite::{
    Database, HeldTransaction, Options, Savepoint, Snapshot, check_duration,
    internal::{SeenWake, write_alone, write_unflushed},
};

use crate::{
    Effects, Error, SCHEMA, SqliteTransaction,
    admin::inspect,
    locks,
    queues::{self, claims, dead, exchange::BusyQueues, journal, settings},
    schedules, secrets, streams,
    transactions::{
        effects::{CallerError, with_caller_error},
        joined::Joined,
    },
    workflows::steps,
};

/// The settings of a store that has a file of its own.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The options of the database handle.
    pub database: Options,
    /// The clock for all times in the store (CX-04). Default: the system's.
    pub clock: Clock,
    /// The time that one read may take, at most 2,147,483,647 ms (24 days). Default 30 s.
    pub read_budget: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            database: Options::default(),
            clock: Clock::system(),
            read_budget: Duration::from_secs(30),
        }
    }
}

/// A coordination store in a SQLite file, for many processes on one host. Clones share it. Use it through
/// [`esker_coord_api::Store`].
#[derive(Debug, Clone)]
pub struct SqliteEngine {
    database: Database,
    clock: Clock,
    read_budget: Duration,
    /// The queues that probably have more jobs, so that a claim need not check with a read first.
    pub(crate) busy: BusyQueues,
}

impl SqliteEngine {
    /// Opens or creates the file, and brings the coordination tables up to date: see [`Database::open`].
    pub fn open(path: &Path, settings: Settings) -> Result<Self, Error> {
        check_duration("read_budget", settings.read_budget).map_err(Error::from)?;
        let database = Database::open(path, settings.database, &[SCHEMA]).map_err(Error::from)?;
        Ok(Self::on(database, settings.clock, settings.read_budget))
    }

    /// Like [`open`](Self::open), but obeys `migrate=false` among the options of a URL.
    #[doc(hidden)]
    pub fn open_url(path: &Path, of_url: &str, settings: Settings) -> Result<Self, Error> {
        esker_db_sqlite::internal::ensure_migrated(path, of_url, &[SCHEMA])?;
        Self::open(path, settings)
    }

    /// Uses a handle that other components share. It must have been opened with [`SCHEMA`] among its schemas.
    pub fn on(database: Database, clock: Clock, read_budget: Duration) -> Self {
        Self {
            database,
            clock,
            read_budget,
            busy: BusyQueues::default(),
        }
    }

    /// The database handle.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Runs `work` in the next group commit. Its jobs, events and wakes commit together with its own
    /// statements (CT-02). Unlike a held transaction, this does not make other writes wait: see
    /// [`Database::write`].
    pub async fn write<T, E, F>(&self, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Effects<'_, '_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let work = self.with_effects(work);
        self.database
            .write(work)
            .await
            .map_err(|CallerError(error)| error)
    }

    /// Runs `work` in a transaction that the caller holds. Its jobs, events and wakes commit together with
    /// everything that other components write in that transaction. An error of `work` undoes this call only:
    /// see [`HeldTransaction::run`].
    ///
    /// The transaction must be one of [this engine's handle](Self::database).
    pub async fn write_in<T, E, F>(&self, held: &mut HeldTransaction, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Effects<'_, '_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let work = self.with_effects(work);
        held.run(work).await.map_err(|CallerError(error)| error)
    }

    /// Adapts a caller's closure, which takes `Effects`, to a write of the handle.
    fn with_effects<T, E>(
        &self,
        work: impl FnOnce(&mut Effects<'_, '_>) -> Result<T, E> + Send + 'static,
    ) -> impl FnOnce(&mut Savepoint<'_>) -> Result<T, CallerError<E>> + Send + 'static {
        let clock = self.clock.clone();
        with_caller_error(move |savepoint| work(&mut Effects::new(savepoint, clock.now())))
    }

    /// Runs `work` in the next group commit, and passes it the time. The clock is read once the write has the
    /// lock, so that the wait does not shorten a claim or a lease.
    pub(crate) fn write_at<T, F>(&self, work: F) -> BoxFuture<'_, Result<T>>
    where
        F: FnOnce(&mut Savepoint<'_>, i64) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let clock = self.clock.clone();
        Box::pin(async move { Ok(self.database.write(move |tx| work(tx, clock.now())).await?) })
    }

    /// Like `write_at`, but in a transaction of its own, which is faster for a write that changes many jobs (CX-18).
    pub(crate) fn write_alone_at<T, F>(&self, work: F) -> BoxFuture<'_, Result<T>>
    where
        F: FnOnce(&mut Savepoint<'_>, i64) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let clock = self.clock.clone();
        Box::pin(async move { Ok(write_alone(&self.database, move |tx| work(tx, clock.now())).await?) })
    }

    /// Like [`write_at`](Self::write_at), for a write that a power cut may undo.
    pub(crate) fn write_unflushed_at<T, F>(&self, work: F) -> BoxFuture<'_, Result<T>>
    where
        F: FnOnce(&mut Savepoint<'_>, i64) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let clock = self.clock.clone();
        Box::pin(async move { Ok(write_unflushed(&self.database, move |tx| work(tx, clock.now())).await?) })
    }

    /// Runs `work` on a snapshot, and passes it the time. This takes no write lock.
    pub(crate) fn read_at<T, F>(&self, work: F) -> BoxFuture<'_, Result<T>>
    where
        F: FnOnce(&mut Snapshot<'_>, i64) -> Result<T, Error> + Send + 'static,
        T: Send + 'static,
    {
        let clock = self.clock.clone();
        let read = move |snapshot: &mut Snapshot<'_>| work(snapshot, clock.now());
        Box::pin(async move { Ok(self.database.read(self.read_budget, read).await?) })
    }

    /// Reads events, and returns them when they are durable, because their readers save the offsets (CS-03).
    fn read_flushed<F>(&self, work: F) -> BoxFuture<'_, Result<Vec<StreamEvent>>>
    where
        F: FnOnce(&Snapshot<'_>) -> Result<Vec<StreamEvent>, Error> + Send + 'static,
    {
        Box::pin(async move {
            let read = self.read_at(|snapshot, _| {
                let events = work(snapshot)?;
                // A commit can be visible before it is on disk. Each publish adds a wake, so the events are durable
                // once the snapshot's newest wake is.
                let seen = (!events.is_empty()).then(|| SeenWake::of(snapshot));
                Ok((events, seen.transpose()?))
            });

            let (events, seen) = read.await?;
            if let Some(seen) = seen {
                seen.flushed(&self.database).await.map_err(Error::from)?;
            }
            Ok(events)
        })
    }
}

impl FullEngine for SqliteEngine {
    // "Released" is the public `Engine` interface, as opposed to the internal calls.
    fn released(&self) -> &dyn Engine {
        self
    }
}

impl Engine for SqliteEngine {
    // Implements the methods of `Engine` that only forward to the internal calls.
    esker_coord_api::derived_engine_calls!();

    fn kind(&self) -> &'static str {
        "sqlite"
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let stats = self.database().stats();
        vec![
            ("commits", stats.commits),
            ("reads", stats.reads),
            ("looks_for_commits_elsewhere", stats.watcher_checks),
        ]
    }

    fn notify(&self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        // SQLite only wakes the listeners, and does not deliver the payload.
        self.write_at(move |tx, _| {
            tx.wake(&channels::notify(&channel));
            Ok(())
        })
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        Box::pin(async move { Ok(self.database.listen(channel).await.map_err(Error::from)?) })
    }

    fn wake_here(&self, channel: &Channel) {
        self.database.wake_here(channel);
    }

    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_at(move |tx, now| streams::publish(tx, &stream, &events, now))
    }

    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.read_flushed(move |snapshot| streams::read(snapshot.connection(), &stream, &from, limit))
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.write_at(move |tx, _| streams::save_offset(tx.connection(), &stream, &consumer, offset, &from))
    }

    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.read_at(move |snapshot, _| streams::get_offset(snapshot.connection(), &stream, &consumer))
    }

    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        self.write_at(move |tx, _| secrets::get_or_insert(tx.connection(), &name, &new))
    }

    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.write_at(move |tx, _| streams::trim_to(tx.connection(), &stream, horizon))
    }

    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.write_at(move |tx, now| queues::ack(tx, &queue, &claims, now))
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| queues::heartbeat(tx, &queue, &claim, extend, now))
    }

    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| queues::cancel(tx, &queue, id, now))
    }

    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.read_at(move |snapshot, _| queues::get_job(snapshot.connection(), &queue, id))
    }

    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, now| {
            let moved = dead::sweep_expired(tx.connection(), &queue, now)?;
            if moved > 0 {
                // Workers must check whether they still hold their jobs, and whether other jobs can start.
                tx.wake(&channels::taken(&queue));
                tx.wake(&channels::queue(&queue));
            }
            Ok(moved)
        })
    }

    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| journal::keep(tx.connection(), &queue, keep))
    }

    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        let journal = Name::journal(&queue);
        self.read_flushed(move |snapshot| journal::changes(snapshot.connection(), &journal, job, after))
    }

    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| journal::report_progress(tx, &queue, &claim, &report, now))
    }

    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.read_at(move |snapshot, now| {
            let next = claims::next_ready(snapshot.connection(), &queue, now)?;
            Ok(next.map(|at| NextTime::new(at, now)))
        })
    }

    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| schedules::pause(tx, &name, paused, now))
    }

    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        self.read_at(|snapshot, _| settings::controls(snapshot.connection()))
    }

    fn live_jobs(&self, queue: Name, page: JobPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        self.read_at(move |snapshot, now| queues::list(snapshot.connection(), &queue, page, now))
    }

    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let statements = steps::statements(&call)?;
            let answer = if call.action == StepAction::Read {
                self.read_at(move |snapshot, now| steps::run(snapshot.connection(), statements, &call, now))
            } else {
                self.write_at(move |tx, now| steps::run(tx.connection(), statements, &call, now))
            };
            StepReply::parse(answer.await?.as_deref())
        })
    }

    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Vec<Step>>> {
        self.read_at(move |snapshot, _| steps::page(snapshot.connection(), &queue, job, &after))
    }

    fn dead_jobs(&self, queue: Name, page: DeadPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        self.read_at(move |snapshot, _| dead::page(snapshot.connection(), &queue, page))
    }

    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, now| dead::redrive(tx, &queue, &dead::ALL, None, now))
    }

    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, _| dead::purge(tx.connection(), &queue))
    }

    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        Box::pin(async move {
            // A read comes first, so that those who wait for a held lock never take SQLite's write lock.
            let held = self.read_at({
                let name = name.clone();
                let owner = owner.clone();
                move |snapshot, now| locks::holder(snapshot.connection(), &name, &owner, now)
            });
            if let Some(held) = held.await? {
                return Ok(held);
            }

            self.write_at(move |tx, now| locks::try_lock(tx.connection(), &name, &owner, ttl, now))
                .await
        })
    }

    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| locks::renew(tx.connection(), &name, fence, ttl, now))
    }

    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| locks::release(tx, &name, fence, now))
    }

    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, _| schedules::unschedule(tx, &name))
    }

    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        self.write_at(move |tx, now| schedules::fire(tx, &lock, fence, now))
    }

    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>> {
        Box::pin(async move {
            let inspect = self.read_at(|snapshot, now| inspect::inspect(snapshot.connection(), now));
            Ok(Inspection {
                size_bytes: Some(self.database.disk_bytes()),
                ..inspect.await?
            })
        })
    }

    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        Box::pin(async move {
            let held = self.database.begin().await.map_err(Error::from)?;
            let transaction: Box<dyn EngineTransaction> =
                Box::new(SqliteTransaction::new(held, self.clock.clone()));
            Ok(transaction)
        })
    }

    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        let held = held.downcast::<HeldTransaction>().ok();
        let held = held.filter(|held| held.is_of(&self.database))?;
        Some(Box::new(SqliteTransaction::new(*held, self.clock.clone())))
    }

    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        if self.is_closed() {
            return Err(esker_coord_api::Error::Closed);
        }
        Ok(Box::new(Joined::new(
            self.database.clone(),
            self.clock.clone(),
            transaction,
        )))
    }

    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(time.at)
    }

    fn is_closed(&self) -> bool {
        self.database.is_closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.database.close())
    }
}
