//! The PostgreSQL implementation of `Engine`, the storage interface for queues, streams, locks and schedules.
//!
//! The trait documents what each method does. This file passes each call to the module that has its SQL. Frequent
//! operations go through a [`Batcher`], which runs concurrent calls of one kind as one statement (group commit). The
//! others run by themselves. Most of the logic is in SQL functions, to save round trips.
//!
//! - A *wake* is a hint to the listeners of a channel that they should read again. Wakes can be lost, so listeners also
//!   poll at the *safety interval*.
//! - A *claim* is a worker's exclusive, temporary hold on a job. To *ack* a job is to finish it successfully.
//! - A *dead* job has failed permanently. A *redrive* makes it pending again, and a *purge* deletes it.
//! - A queue's *journal* is an optional stream of the changes of its jobs.
//! - A *step* is a named value that a workflow saves with its job.
//! - A *fence* is a fencing token: a number that increases whenever a free or expired lock is acquired.

use std::{any::Any, future::Future, ops::RangeInclusive, sync::Arc, time::Duration};

use esker_coord_api::{
    BoxFuture, Channel, Claim, Controls, DeadPage, Engine, EngineEffects, EngineTransaction, Firing,
    ForeignTransaction, Inspection, Job, JobPage, LocalName, LockAttempt, Name, NewEvent, NextTime, Payload,
    ReadFrom, Result, SavedOffset, Step, StepAction, StepCall, StepReply, StreamEvent, WakeReceiver,
    channels, internal::FullEngine, sleep,
};
use esker_db_postgres::{Batcher, Call, Database, HeldTransaction, Options};
use tokio_postgres::types::Type;

use crate::{
    Error, SCHEMA,
    admin::inspect,
    locks,
    queues::{self, Ack, Enqueue, bookmarks::SnapshotWatch, exchange::ExchangeCall, job, settings},
    schedules, secrets,
    streams::{self, Consumer, GET_OFFSET, Publish, SAVE_OFFSET, StreamRead, save_answer, saved},
    transactions::{joined::Joined, transaction::PostgresTransaction},
    workflows::{
        step_batches::{LoadSteps, SaveStep},
        steps::StepStatement,
    },
};

/// A coordination store on one Postgres schema, for many hosts. Consumers use it through [`esker_coord_api::Store`].
pub struct PostgresEngine {
    pub(crate) database: Database,
    publishes: Batcher<Publish>,
    pub(crate) enqueues: Batcher<Enqueue>,
    /// Calls that acknowledge a worker's finished jobs and claim new ones.
    pub(crate) exchanges: Batcher<ExchangeCall>,
    /// Detects an old snapshot that blocks the vacuum, so that claims can skip the rows of finished jobs.
    pub(crate) snapshots: Arc<SnapshotWatch>,
    acks: Batcher<Ack>,
    /// Calls that save the result of a workflow step.
    saves: Batcher<SaveStep>,
    /// Calls that read the saved steps of a job.
    pub(crate) loads: Batcher<LoadSteps>,
}

impl PostgresEngine {
    /// Connects to a URL such as `postgres://user@host/database`, and brings the coordination tables up to date: see
    /// [`Database::open`].
    pub async fn open(url: &str, options: Options) -> Result<Self, Error> {
        let database = Database::open(url, options, &[SCHEMA]).await?;
        esker_db_postgres::internal::ping_idle_connections(&database);
        Ok(Self::on(database))
    }

    /// Uses a database that other components share, which was opened with [`SCHEMA`] among its schemas.
    pub fn on(database: Database) -> Self {
        Self {
            publishes: Batcher::new(&database),
            enqueues: Batcher::new(&database),
            exchanges: Batcher::new(&database),
            snapshots: Arc::default(),
            acks: Batcher::new(&database),
            saves: Batcher::new(&database),
            loads: Batcher::new(&database),
            database,
        }
    }

    /// The database handle beneath.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Runs an operation that continues when its future is dropped (CX-10).
    pub(crate) fn run<T, F>(
        &self,
        work: impl FnOnce(Database) -> F + Send + 'static,
    ) -> BoxFuture<'_, Result<T>>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
        T: Send + 'static,
    {
        Box::pin(async move { Ok(self.database.run(work).await?) })
    }
}

/// Submits a call to a batcher, so that it shares a statement and a commit with others of its kind.
pub(crate) fn share<C: Call>(batcher: &Batcher<C>, call: C) -> BoxFuture<'_, Result<C::Answer>> {
    Box::pin(async move { Ok(batcher.submit(call).await.map_err(Error::from)?) })
}

// `FullEngine` adds Esker's internal traits, which other files implement. `released` returns the engine as the public
// trait.
impl FullEngine for PostgresEngine {
    fn released(&self) -> &dyn Engine {
        self
    }
}

impl Engine for PostgresEngine {
    // The methods that are special cases of internal ones, such as `enqueue` and `claim`.
    esker_coord_api::derived_engine_calls!();

    fn kind(&self) -> &'static str {
        "postgres"
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let stats = self.database().stats();
        vec![("statements", stats.statements), ("polls", stats.polls)]
    }

    fn notify(&self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            let channel = channels::notify(&channel);
            Ok(database.notify(&channel, payload.as_bytes()).await?)
        })
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        Box::pin(async move { Ok(self.database.listen(channel).await.map_err(Error::from)?) })
    }

    // Wakes only this engine's own listeners, bypassing the database.
    fn wake_here(&self, channel: &Channel) {
        self.database.wake_here(channel);
    }

    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        share(&self.publishes, Publish { stream, events })
    }

    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.run(move |database| async move {
            let reading = StreamRead::new(stream, from, limit);
            let rows = database.read(StreamRead::SQL, &reading.parameters()).await?;
            Ok(reading.events(&rows))
        })
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.run(move |database| async move {
            let consumer = Consumer::new(&stream, &consumer);
            let saving = consumer.saving(&offset, &from);
            let rows = database.write_waiting(SAVE_OFFSET, &saving).await?;
            Ok(save_answer(&rows, offset)?)
        })
    }

    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.run(move |database| async move {
            let consumer = Consumer::new(&stream, &consumer);
            Ok(saved(&database.read(GET_OFFSET, &consumer.parameters()).await?))
        })
    }

    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        self.run(move |database| async move { secrets::get_or_insert(&database, &name, &new).await })
    }

    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { streams::trim(&database, &stream, horizon).await })
    }

    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        share(&self.acks, Ack { queue, claims })
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::heartbeat(&database, &queue, &claim, extend).await })
    }

    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::cancel(&database, &queue, id).await })
    }

    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.run(move |database| async move {
            let parameters = [(&queue.as_str() as _, Type::TEXT), (&id as _, Type::INT8)];
            let rows = database.read(queues::GET, &parameters).await?;
            Ok(rows.first().map(|row| job::read(row, 0, &queue)))
        })
    }

    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { queues::sweep(&database, &queue).await })
    }

    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { queues::keep_journal(&database, &queue, keep).await })
    }

    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        let journal = Name::journal(&queue);
        self.run(move |database| async move { streams::job_changes(&database, journal, job, after).await })
    }

    // Stores a job's progress, and returns whether the claim is still valid.
    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move {
            queues::report(&database, queues::REPORT_PROGRESS, &queue, &claim, &report).await
        })
    }

    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.run(move |database| async move { queues::next_ready(&database, &queue).await })
    }

    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { schedules::pause(&database, &name, paused).await })
    }

    // Reads the settings of the queues, and the paused schedules.
    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        self.run(move |database| async move { settings::controls(&database).await })
    }

    fn live_jobs(&self, queue: Name, page: JobPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        self.run(move |database| async move { queues::live(&database, &queue, page).await })
    }

    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let now = self.database.now();
            // A call that saves a result can share a commit. Any other call runs by itself.
            let reply = match SaveStep::of(now, &call) {
                Some(save) => share(&self.saves, save),
                None => {
                    let statement = StepStatement::new(now, &call)?;
                    let reads = call.action == StepAction::Read;
                    self.run(move |database| statement.run(database, reads))
                }
            };
            StepReply::parse(reply.await?.as_deref())
        })
    }

    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Vec<Step>>> {
        let page = share(&self.loads, LoadSteps { queue, job, after });
        // The page is `None` if the job is gone, which counts as having no steps.
        Box::pin(async move { Ok(page.await?.unwrap_or_default()) })
    }

    fn dead_jobs(&self, queue: Name, page: DeadPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        self.run(move |database| async move { queues::dead(&database, &queue, page).await })
    }

    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { queues::redrive_all(&database, &queue).await })
    }

    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { queues::purge(&database, &queue).await })
    }

    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        self.run(move |database| async move { locks::take(&database, &name, &owner, ttl).await })
    }

    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { locks::renew(&database, &name, fence, ttl).await })
    }

    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { locks::release(&database, &name, fence).await })
    }

    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { schedules::remove(&database, &name).await })
    }

    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        self.run(move |database| async move { schedules::fire(&database, &lock, fence).await })
    }

    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>> {
        // `true` counts the jobs, and `i64::MAX` puts no limit on the number of streams.
        self.run(move |database| async move { inspect::inspect(&database, true, i64::MAX).await })
    }

    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        self.run(move |database| async move {
            let transaction: Box<dyn EngineTransaction> =
                Box::new(PostgresTransaction::on(database.begin().await?));
            Ok(transaction)
        })
    }

    // Continues a transaction that another component, such as the event store, has begun.
    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        // Only a transaction of this engine's own database handle can be continued.
        let held = held.downcast::<HeldTransaction>().ok();
        let held = held.filter(|held| held.is_of(&self.database))?;
        Some(Box::new(PostgresTransaction::on(*held)))
    }

    // Takes part in a transaction that the application has opened with its own driver.
    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        if self.is_closed() {
            return Err(esker_coord_api::Error::Closed);
        }
        Ok(Box::new(Joined::new(self.database.clone(), transaction)))
    }

    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()> {
        // Only tests set a clock. Otherwise `time.at` is the server's time, so the relative wait is used.
        match &self.database.options().clock {
            Some(clock) => clock.sleep_until(time.at),
            None => Box::pin(sleep(time.wait)),
        }
    }

    fn safety_interval(&self) -> Option<Duration> {
        Some(self.database.options().safety_interval)
    }

    fn note_lost_wake(&self) {
        self.database.note_lost_wake();
    }

    fn is_closed(&self) -> bool {
        self.database.is_closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.database.close())
    }
}
