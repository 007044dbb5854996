//! The SQLite engine. Each operation is one write or one read of the database handle.
//!
//! The calls are in the `engine.rs` of each subject's folder. Some read first, so that they take SQLite's write lock only if there
//! is something to write.

use std::{path::Path, time::Duration};

use esker_coord_api::{BoxFuture, Clock, Engine, Name, NextTime, Result, StreamEvent};
use esker_db_sqlite::{
    Database, HeldTransaction, Options, Savepoint, SeenWake, Snapshot, check_duration, write_alone,
    write_unflushed,
};

use crate::{
    Effects, Error, SCHEMA,
    queues::exchange::BusyQueues,
    secrets,
    transactions::effects::{CallerError, with_caller_error},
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
/// a `Store`.
#[derive(Debug, Clone)]
pub struct SqliteEngine {
    pub(crate) database: Database,
    pub(crate) clock: Clock,
    read_budget: Duration,
    pub(crate) busy_queues: BusyQueues,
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
        esker_db_sqlite::ensure_migrated(path, of_url, &[SCHEMA])?;
        Self::open(path, settings)
    }

    /// Uses a handle that other components share. It must have been opened with [`SCHEMA`] among its schemas.
    pub fn on(database: Database, clock: Clock, read_budget: Duration) -> Self {
        Self {
            database,
            clock,
            read_budget,
            busy_queues: BusyQueues::default(),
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
    pub(crate) fn read_flushed<F>(&self, work: F) -> BoxFuture<'_, Result<Vec<StreamEvent>>>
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

impl Engine for SqliteEngine {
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

    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        self.write_at(move |tx, _| secrets::get_or_insert(tx.connection(), &name, &new))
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
