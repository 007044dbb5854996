//! [`PostgresStore`], which implements [`EventStore`]. Each call is a few statements on the database handle.
//!
//! The work is done in `writing`, `reading` and `figures` (counts and other small reads).

use std::{
    sync::{Arc, PoisonError},
    time::Duration,
};

use esker_db_postgres::{
    Batcher, Database, Error as DatabaseError, Options as DatabaseOptions, check_standbys,
};
use esker_events_api::{
    BoxFuture, ChangeLog, Check, Detail, Error, EventStore, Filters, Guard, Indexes, Observer, Options,
    Outcome, Outline, Page, Position, Quarantine, Query, Reconcile, Refused, Reporter, Stats,
    audience::{self, Audiences, Reaches},
    quarantine,
    turn::Begun,
};
use esker_nostr::{Event, EventId, PublicKey, negentropy::Answer};
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use crate::{
    check, figures, log, observers, replicas::Replicas, schema::SCHEMA, shared::SharedState, writing::Insert,
};

/// An event store on one Postgres schema, for many relays; clones share it.
#[derive(Clone)]
pub struct PostgresStore {
    pub(crate) shared: Arc<SharedState>,
    /// Combines concurrent inserts into one transaction.
    inserts: Arc<Batcher<Insert>>,
}

/// How long `close` may spend on delivering other processes' last commits to the observers.
const FINAL_DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// For this long after a commit, a health check needs no trial commit.
const CONFIRMATION_VALID: Duration = Duration::from_secs(1);

/// Changes nothing, but a read-only server, a missing privilege or a publication for logical replication can refuse it.
const TRIAL_WRITE: &str = "WITH tags AS (DELETE FROM {schema}.event_tags WHERE false), \
    events AS (DELETE FROM {schema}.events WHERE false) \
    SELECT secret, {schema}.waits_for_standby() FROM {schema}.event_log";

impl PostgresStore {
    /// Connects to a URL such as `postgres://user@host/database`, and brings the tables up to date
    /// (STORE-K04): see [`Database::open`].
    pub async fn open(url: &str, options: Options, database: DatabaseOptions) -> Result<Self, Error> {
        let database = Database::open(url, database, &[SCHEMA]).await.map_err(error)?;
        Self::on(database, options).await
    }

    /// Puts the store on a handle that other components share. The handle was opened with [`SCHEMA`] among
    /// its schemas.
    ///
    /// [`close`](EventStore::close) closes the handle, for the other components too.
    pub async fn on(database: Database, options: Options) -> Result<Self, Error> {
        Self::on_boxed(database, options).await
    }

    /// The future is boxed, so that it is compiled in this crate, and not in each caller's.
    fn on_boxed(database: Database, options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let interval = database.options().safety_interval;

            // Listen before reading the newest offset, so that every later commit wakes the task `observers::follow`.
            // That task also polls at `interval`, in case a wake is lost.
            let wakes = database.listen(observers::channel()).await.map_err(error)?;
            let newest_offset = log::end(&database).await.map_err(error)?.offset();
            let secret = figures::secret(&database).await.map_err(error)?;
            let is_read_only = figures::is_read_only(&database).await.map_err(error)?;

            let inserts = Arc::new(Batcher::new(&database));
            let shared = Arc::new(SharedState::new(
                database,
                options,
                secret,
                newest_offset,
                is_read_only,
            ));

            tokio::spawn(observers::follow(Arc::downgrade(&shared), wakes, interval));
            Ok(Self { shared, inserts })
        })
    }

    /// The database handle that the store is on.
    pub fn database(&self) -> &Database {
        &self.shared.database
    }

    /// Sends queries to a physical standby whenever it has every commit that they must see (STORE-K11). The
    /// store connects in the background, and does without a replica that is down or behind. Call this on a
    /// tokio runtime.
    pub fn add_replica(&self, url: impl Into<String>) {
        Replicas::add(&self.shared, url.into());
    }

    /// The number of statements of queries that replicas have answered.
    pub fn replica_reads(&self) -> u64 {
        self.shared.replicas.reads.get()
    }

    /// Runs a write that continues when its future is dropped.
    pub(crate) fn write<T: Send + 'static, F>(
        &self,
        work: impl FnOnce(Arc<SharedState>) -> F + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>>
    where
        F: Future<Output = Result<T, DatabaseError>> + Send + 'static,
    {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { self.database().run(|_| work(shared)).await.map_err(error) })
    }
}

/// Converts an error of the database handle into one of the event store.
pub(crate) fn error(error: DatabaseError) -> Error {
    match error {
        DatabaseError::Closed => Error::Closed,
        error if error.code() == Some(&SqlState::DISK_FULL) => Error::DiskFull,
        other => Error::Engine(Box::new(other)),
    }
}

impl EventStore for PostgresStore {
    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        Box::pin(async move {
            let count = events.len();
            let shared = Arc::clone(&self.shared);
            let inserted = self.inserts.submit(Insert { shared, events }).await;
            inserted.unwrap_or_else(|error| vec![Outcome::Failed(error.to_string()); count])
        })
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let work = async move { shared.insert_together(&events).await };
            let inserted = Box::pin(self.database().run(|_| work)).await;
            inserted.unwrap_or_else(|error: DatabaseError| Err(Refused::failed(&error)))
        })
    }

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        Box::pin(crate::writing::caller_turn::begin(&self.shared))
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        Box::pin(async move {
            let stored = figures::stored(&self.shared, &ids).await.map_err(error)?;
            Ok(ids.iter().map(|id| stored.contains(id)).collect())
        })
    }

    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(async move {
            self.read_page(query, Reaches::default())
                .await
                .map(audience::without_audiences)
        })
    }

    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let with_rooms = true;
            let (count, _) = self.count_all(filters, with_rooms).await?;
            Ok(count)
        })
    }

    fn outline(&self, query: Query, detail: Detail) -> BoxFuture<'_, Result<Outline, Error>> {
        Box::pin(self.read_outline(query, Reaches::default(), detail))
    }

    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        Box::pin(async move {
            let mut positions = Vec::new();
            let each = |part: Outline| {
                positions.extend(part.positions.into_iter().flatten());
                positions.len() <= max
            };
            self.outline_all(filters, Reaches::default(), Detail::Positions, each)
                .await?;

            // One position more than `max` tells the caller that the result is too large.
            positions.truncate(max.saturating_add(1));
            Ok(positions)
        })
    }

    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(audience::reconcile(self, step))
    }

    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |shared| async move { shared.delete(filters).await })
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(|shared| async move { shared.delete_expired().await })
    }

    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        Box::pin(async move {
            let authors = figures::authors_missing_outbox(self.database());
            authors.await.map_err(error)
        })
    }

    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        Box::pin(async move { figures::stats(self.database()).await.map_err(error) })
    }

    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let rows = self.database().read(TRIAL_WRITE, &[]).await.map_err(error)?;
            let row = log::only_row(&rows).map_err(error)?;

            // Fail if another store has replaced the tables, or if this process's writes are stuck on a silent
            // connection.
            self.shared.check_secret(row.get(0)).map_err(error)?;
            self.shared.check_turn().await.map_err(error)?;

            // With synchronous replication, commits hang while the standbys are down. A recent commit shows that they
            // are up.
            let waits_for_standby: bool = row.get(1);
            let confirmed_at = *self
                .shared
                .confirmed_at
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            if waits_for_standby && confirmed_at.is_none_or(|time| time.elapsed() >= CONFIRMATION_VALID) {
                check_standbys(self.database()).await.map_err(error)?;
            }
            Ok(())
        })
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            check::check(&self.shared, check, report).await?;
            quarantine::check(self, check, report).await
        })
    }

    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        Box::pin(async move { self.database().compact(report).await.map_err(error) })
    }

    fn observe(&self, observer: Observer) {
        let observers = &self.shared.observers;
        observers
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .push(observer);
    }

    fn unobserve(&self, observer: &Observer) {
        let mut observers = self
            .shared
            .observers
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        observers.retain(|other| !Arc::ptr_eq(other, observer));
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |shared| async move { shared.choose_indexes(wanted).await })
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.shared.complete_indexes().await.map_err(error) })
    }

    fn quarantine(&self) -> Option<&dyn Quarantine> {
        Some(self)
    }

    fn audiences(&self) -> Option<&dyn Audiences> {
        Some(self)
    }

    fn log(&self) -> &dyn ChangeLog {
        self
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.database().closed())
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // If the server cannot be reached, the observers miss the last commits.
            let _ = timeout(FINAL_DELIVERY_TIMEOUT, self.shared.catch_up()).await;
            self.database().close().await;
        })
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(Page::guarded(self, query, guard))
    }

    fn has_search(&self) -> bool {
        false
    }

    /// Only the server knows what is stored, and this call must not wait.
    fn is_known_duplicate(&self, _: &Event) -> bool {
        false
    }

    fn readers(&self) -> usize {
        std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
    }

    /// A request to vanish removes its rows in its own commit.
    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}
