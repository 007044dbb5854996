//! The PostgreSQL engine. Its calls are in the `engine.rs` of each subject's folder.
//!
//! Frequent operations go through a [`Batcher`], which runs concurrent calls of one kind as one statement. The others run by
//! themselves. Most of the logic is in SQL functions, to save round trips.

use std::{future::Future, sync::Arc};

use esker_coord_api::{BoxFuture, Engine, Name, NextTime, Result, sleep};
use esker_db_postgres::{Batcher, Call, Database, Options};

use crate::{
    Error, SCHEMA,
    queues::results::ReportResult,
    queues::{
        acks::Ack, batch_claims::BatchPolicy, bookmarks::SnapshotWatch, enqueue::Enqueue,
        exchange::ExchangeCall, quiet_queues::QuietQueues,
    },
    secrets,
    streams::{append::Publish, newest_offsets::NewestOffset},
    workflows::step_batches::{LoadSteps, SaveStep},
};

/// A coordination store on one Postgres schema, for many hosts. Consumers use it through a `Store`.
pub struct PostgresEngine {
    pub(crate) database: Database,
    pub(crate) publishes: Batcher<Publish>,
    pub(crate) newest_offsets: Batcher<NewestOffset>,
    pub(crate) enqueues: Batcher<Enqueue>,
    pub(crate) exchanges: Batcher<ExchangeCall>,
    pub(crate) snapshot_watch: Arc<SnapshotWatch>,
    pub(crate) batch_policy: BatchPolicy,
    pub(crate) quiet_queues: Arc<QuietQueues>,
    pub(crate) acks: Batcher<Ack>,
    pub(crate) step_saves: Batcher<SaveStep>,
    pub(crate) results: Batcher<ReportResult>,
    pub(crate) step_loads: Batcher<LoadSteps>,
}

impl PostgresEngine {
    /// Connects to a URL such as `postgres://user@host/database`, and brings the coordination tables up to date: see
    /// [`Database::open`].
    pub async fn open(url: &str, options: Options) -> Result<Self, Error> {
        let database = Database::open(url, options, &[SCHEMA]).await?;
        esker_db_postgres::ping_idle_connections(&database);
        Ok(Self::on(database))
    }

    /// Uses a database that other components share, which was opened with [`SCHEMA`] among its schemas.
    pub fn on(database: Database) -> Self {
        Self {
            publishes: Batcher::new(&database),
            newest_offsets: Batcher::new(&database),
            enqueues: Batcher::new(&database),
            exchanges: Batcher::new(&database),
            snapshot_watch: Arc::default(),
            batch_policy: BatchPolicy::default(),
            quiet_queues: Arc::default(),
            acks: Batcher::new(&database),
            step_saves: Batcher::new(&database),
            results: Batcher::new(&database),
            step_loads: Batcher::new(&database),
            database,
        }
    }

    /// The database handle beneath.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Makes even a claim of one job a batch claim, so that a test of any rule can check those (CQ-29).
    #[doc(hidden)]
    #[must_use]
    pub fn batching_all_claims(mut self) -> Self {
        self.batch_policy.batches_all = true;
        self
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
pub(crate) fn submit<C: Call>(batcher: &Batcher<C>, call: C) -> BoxFuture<'_, Result<C::Answer>> {
    Box::pin(async move { Ok(batcher.submit(call).await.map_err(Error::from)?) })
}

impl Engine for PostgresEngine {
    fn kind(&self) -> &'static str {
        "postgres"
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let stats = self.database().stats();
        vec![("statements", stats.statements), ("polls", stats.polls)]
    }

    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        self.run(move |database| async move { secrets::get_or_insert(&database, &name, &new).await })
    }

    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()> {
        // Only tests set a clock. Otherwise `time.at` is the server's time, so the relative wait is used.
        match &self.database.options().clock {
            Some(clock) => clock.sleep_until(time.at),
            None => Box::pin(sleep(time.wait)),
        }
    }

    fn is_closed(&self) -> bool {
        self.database.is_closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.database.close())
    }
}
