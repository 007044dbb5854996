//! [`SqliteStore`], which implements the [`EventStore`] trait by reads and writes on a [`Database`].
//!
//! Most methods delegate to `impl SqliteStore` blocks in other modules.

use std::{
    collections::HashMap,
    mem::take,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use esker_db_sqlite::{
    Database, Error as DatabaseError, Priority, Savepoint, Snapshot, block_on, check_free_space,
    rusqlite::Connection,
};
use esker_events_api::{
    BoxFuture, Change, ChangeLog, Check, Detail, Error, EventStore, Filters, Guard, Indexes, Observer,
    Options, Outcome, Outline, Page, Position, Quarantine, Query, Reason, Reconcile, Refused, Reporter,
    Stats,
    audience::{self, Audiences, Reaches},
    count_by_pages,
    recent::Recent,
    turn::Begun,
};
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, PublicKey, negentropy::Answer};

use crate::{
    Settings,
    background::Background,
    duplicates::InsertProgress,
    event_cache::EventCache,
    maintenance,
    observers::Observers,
    queries::{Take, index_scan::Cost, sinks::OutlineSink},
    schema::SCHEMA,
    sums,
    tag_index::{
        Memtable,
        maintenance::{PURGE_AFTER, SWEEP_ROWS},
    },
    view::{Scope, newest_offset},
    writing::{BatchResult, SharedState},
};

/// An event store on one file; clones share it.
#[derive(Clone)]
pub struct SqliteStore {
    pub(crate) database: Database,
    pub(crate) shared: SharedState,
    pub(crate) observers: Arc<Observers>,
    /// Tracks this store's inserts, for recognising duplicates without a write.
    pub(crate) inserts: Arc<InsertProgress>,
    /// The work that the latest query took.
    pub(crate) last_cost: Arc<Mutex<Cost>>,
    /// The background task that fills the memtable.
    catching_up: Background,
    /// The background task that removes the rows of vanished events.
    pub(crate) removing: Background,
    /// True if that task starts by itself after a request to vanish.
    background_removal: bool,
    /// How long a query may run on its caller's thread.
    pub(crate) short_read: Duration,
}

impl SqliteStore {
    /// Opens or creates the file. A file of an older version is upgraded in one transaction (STORE-K04).
    pub fn open(path: &Path, options: Options, mut settings: Settings) -> Result<Self, Error> {
        let database = Database::open(path, take(&mut settings.database), &[SCHEMA]).map_err(error)?;
        Self::on(database, options, &settings)
    }

    /// Puts the store on a handle that other components share. The handle was opened with [`SCHEMA`] among
    /// its schemas, and with its own options: those in `settings` have no effect.
    ///
    /// [`close`](EventStore::close) closes the handle, for the other components too.
    pub fn on(database: Database, options: Options, settings: &Settings) -> Result<Self, Error> {
        let secret = block_on(database.read(Duration::MAX, maintenance::secret)).map_err(error)?;
        // The shared list of the corrupt events that reads have met.
        let damage = Arc::default();
        let observers = Arc::new(Observers::new(options.clock.clone(), Arc::clone(&damage)));
        // A file of an older version lacks the sums of ids.
        block_on(sums::ensure_built(&database)).map_err(error)?;

        let cached_bytes = options.cached_bytes;
        let recent = Recent::new(cached_bytes);
        Ok(Self {
            database,
            shared: SharedState {
                options: Arc::new(options),
                version_rules: Arc::default(),
                secret,
                memtable: Arc::new(Memtable::new(
                    secret,
                    recent.cache(),
                    cached_bytes,
                    settings.waiting_tag_rows,
                    damage,
                )),
                event_cache: Arc::new(EventCache::new(recent)),
                waiting_tag_rows: settings.waiting_tag_rows,
            },
            observers,
            inserts: Arc::default(),
            last_cost: Arc::default(),
            catching_up: Background::default(),
            removing: Background::default(),
            background_removal: settings.background_removal,
            short_read: settings.short_read,
        })
    }

    /// The database handle that the store is on.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Inserts events within a write of the caller, on the [`database`](Self::database) of this store: in
    /// [`Database::write`], or in a held transaction. They commit together with everything else in it, or not
    /// at all.
    ///
    /// Outcomes are in input order, and hold once the write has committed. Observers are called after the
    /// commit. A refused or [`Failed`](Outcome::Failed) event does not undo the write. A caller that wants
    /// that returns an error.
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # use esker_db_sqlite::Error;
    /// # use esker_events_sqlite::SqliteStore;
    /// # use esker_nostr::Event;
    /// # async fn tour(store: SqliteStore, event: Arc<Event>) -> Result<(), Error> {
    /// let events = store.clone();
    /// store
    ///     .database()
    ///     .write(move |savepoint| {
    ///         events.insert_in(savepoint, &[event])?;
    ///         savepoint.connection().execute("UPDATE account SET posts = posts + 1", [])?;
    ///         Ok::<_, Error>(())
    ///     })
    ///     .await
    /// # }
    /// ```
    pub fn insert_in(
        &self,
        savepoint: &mut Savepoint<'_>,
        events: &[Arc<Event>],
    ) -> Result<Vec<Outcome>, DatabaseError> {
        self.insert_with_priority(savepoint, events, Priority::Bulk)
    }

    /// Like [`insert_in`](Self::insert_in), with a priority for when the file is nearly full (DB-20).
    pub(crate) fn insert_with_priority(
        &self,
        savepoint: &mut Savepoint<'_>,
        events: &[Arc<Event>],
        priority: Priority,
    ) -> Result<Vec<Outcome>, DatabaseError> {
        self.insert_and_move_to_rooms(savepoint, events, &audience::PendingMoves::default(), priority)
    }

    /// Inserts `events`, and gives an audience to the stored events that `pending_moves` names.
    pub(crate) fn insert_and_move_to_rooms(
        &self,
        savepoint: &mut Savepoint<'_>,
        events: &[Arc<Event>],
        pending_moves: &audience::PendingMoves,
        priority: Priority,
    ) -> Result<Vec<Outcome>, DatabaseError> {
        let BatchResult {
            outcomes,
            changes,
            newest,
            is_vanishing,
        } = self
            .shared
            .insert_batch(savepoint, events, pending_moves, priority)?;
        self.observers.notify_after_commit(savepoint, changes)?;

        let store = self.clone();
        savepoint.after_commit(move || {
            if store.shared.memtable.is_behind(newest) {
                store.catch_up_in_background();
            }
            if is_vanishing && store.background_removal {
                store.remove_vanished_in_background();
            }
        });
        Ok(outcomes)
    }

    /// The number of rows in this process's memtable.
    pub fn waiting_tag_rows(&self) -> usize {
        self.shared.memtable.len()
    }

    /// The cost of the last query, count or snapshot that ended: for tests, and to examine a slow filter.
    pub fn last_cost(&self) -> Cost {
        *self.last_cost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a write, and calls the observers with its changes after the commit.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SharedState, &mut Savepoint<'_>) -> Result<(T, Vec<Change>), DatabaseError>
        + Send
        + 'static,
    ) -> Result<T, DatabaseError> {
        let shared = self.shared.clone();
        let observers = self.observers.clone();
        self.database
            .write(move |savepoint: &mut Savepoint<'_>| {
                let (value, changes) = work(&shared, savepoint)?;
                observers.notify_after_commit(savepoint, changes)?;
                Ok(value)
            })
            .await
    }

    /// Runs `work` on a snapshot, without a time limit.
    pub(crate) fn read_snapshot<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, DatabaseError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        let read = move |snapshot: &mut Snapshot<'_>| work(snapshot.connection());
        Box::pin(async move { self.database.read(Duration::MAX, read).await.map_err(error) })
    }

    /// Returns the offsets of the events with these ids, leaving out the missing ones.
    pub(crate) async fn offsets(
        &self,
        ids: impl Iterator<Item = EventId>,
        scope: Scope,
    ) -> Result<HashMap<EventId, i64>, Error> {
        let note = |offsets: &mut HashMap<_, _>, seq, json: Bytes| {
            offsets.entry(Canonical::new(&json).id()).or_insert(seq);
            Take::More
        };
        let query = Query::new([Filter::default().ids(ids)]);
        // The sink is the map together with the closure that fills it.
        let (offsets, _) = self
            .read_page(query, scope, None, (HashMap::new(), note))
            .await?
            .sink;
        Ok(offsets)
    }

    /// Fills the memtable up to the newest commit. It lacks rows after the first write of this process, and
    /// after a write of another process.
    pub(crate) async fn catch_up(&self) -> Result<(), DatabaseError> {
        let memtable = Arc::clone(&self.shared.memtable);
        let derive = move |snapshot: &mut Snapshot<'_>| {
            let newest = newest_offset(snapshot.connection())?;
            memtable.catch_up(snapshot.connection(), newest)
        };
        self.database.read(Duration::MAX, derive).await
    }

    /// Runs [`catch_up`](Self::catch_up) on a thread of its own.
    fn catch_up_in_background(&self) {
        let store = self.clone();
        self.catching_up.start("esker-tag-rows", async move || {
            if let Err(error) = store.catch_up().await {
                tracing::warn!(%error, "tag rows are left to be derived by the next reader");
            }
        });
    }
}

/// Converts an error of the database handle into one of the event store.
pub(crate) fn error(error: DatabaseError) -> Error {
    match error {
        DatabaseError::Closed => Error::Closed,
        DatabaseError::DiskFull => Error::DiskFull,
        other => Error::Engine(Box::new(other)),
    }
}

impl EventStore for SqliteStore {
    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        Box::pin(async move {
            let count = events.len();
            let store = self.clone();
            self.write_inserts(move |savepoint: &mut Savepoint<'_>| store.insert_in(savepoint, &events))
                .await
                .unwrap_or_else(|error: DatabaseError| vec![Outcome::Failed(error.to_string()); count])
        })
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        /// The reason why the write is rolled back.
        enum GroupFailure {
            Refused(Refused),
            Failed(DatabaseError),
        }
        impl From<DatabaseError> for GroupFailure {
            fn from(error: DatabaseError) -> Self {
                Self::Failed(error)
            }
        }

        Box::pin(async move {
            let store = self.clone();
            let write = move |savepoint: &mut Savepoint<'_>| {
                let outcomes = store.insert_in(savepoint, &events)?;
                Refused::check(&outcomes).map_err(GroupFailure::Refused)
            };
            self.write_inserts(write).await.map_err(|failure| match failure {
                GroupFailure::Refused(refused) => refused,
                GroupFailure::Failed(error) => Refused::failed(&error),
            })
        })
    }

    fn is_known_duplicate(&self, event: &Event) -> bool {
        self.has_durable_copy(event)
    }

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        Box::pin(crate::write_turn::begin(self))
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        Box::pin(async move {
            let found = self.offsets(ids.iter().copied(), Scope::Stored).await?;
            // Callers acknowledge these events, so they must be durable first.
            self.flushed(found.values().copied().max().unwrap_or(0)).await?;
            Ok(ids.iter().map(|id| found.contains_key(id)).collect())
        })
    }

    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        let page = self.page_within(query, Reaches::default());
        Box::pin(async move { page.await.map(audience::without_audiences) })
    }

    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(count_by_pages(self, filters))
    }

    fn count_page(&self, query: Query) -> BoxFuture<'_, Result<(u64, Option<Query>), Error>> {
        Box::pin(async move {
            let with_rooms = true;
            let page = self.count_within(query, with_rooms).await?;
            Ok((page.count, page.next))
        })
    }

    fn outline(&self, query: Query, detail: Detail) -> BoxFuture<'_, Result<Outline, Error>> {
        self.outline_within(query, Reaches::default(), detail)
    }

    fn readers(&self) -> usize {
        self.database.readers()
    }

    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        Box::pin(async move {
            let sink = OutlineSink {
                outline: Outline::new(&filters, Detail::Positions),
                // One more than `max` lets the caller see that there are too many.
                most: max.saturating_add(1),
            };
            let page = self
                .read_page(Query::new(filters), Scope::Visible, None, sink)
                .await?;
            Ok(page.sink.outline.positions.unwrap_or_default())
        })
    }

    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(audience::reconcile(self, step))
    }

    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            // A filter without any condition deletes nothing (STORE-F10).
            let filters: Vec<_> = filters
                .iter()
                .filter(|filter| Query::may_delete(filter))
                .cloned()
                .collect();
            // The closure could spare some of the matches, but this call removes them all.
            self.remove_found(Query::new(filters), Scope::Stored, Reason::Erased, |_| true)
                .await
        })
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let removed = self.remove_expired().await?;
            self.remove_vanished().await?;
            self.trim_log().await?;
            // The tag index keeps the rows of removed events until it rewrites them. A sweep rewrites a bounded
            // number of rows, among those that are at least `PURGE_AFTER` old.
            let begun_by = self.shared.options.clock.now().saturating_sub(PURGE_AFTER);
            self.purge_tag_rows(begun_by, SWEEP_ROWS).await.map_err(error)?;
            Ok(removed)
        })
    }

    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.remove_vanished())
    }

    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        self.read_snapshot(maintenance::authors_missing_outbox)
    }

    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        Box::pin(async move {
            let mut stats = self.read_snapshot(maintenance::stats).await?;
            stats.disk_bytes = self.database.disk_bytes();
            Ok(stats)
        })
    }

    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.database.check_writable().await.map_err(error)?;
            check_free_space(&self.database).await.map_err(error)
        })
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(self.check_all(check, report))
    }

    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        Box::pin(async move {
            let before = self
                .database
                .read(Duration::MAX, maintenance::database_bytes)
                .await
                .map_err(error)?;

            self.remove_vanished().await?;
            self.complete_indexes().await.map_err(error)?;
            // Purges the rows of removed events whatever their age and number.
            self.purge_tag_rows(i64::MAX, usize::MAX).await.map_err(error)?;
            let (_, after) = self.database.compact(report).await.map_err(error)?;
            Ok((before, after))
        })
    }

    fn observe(&self, observer: Observer) {
        self.observers.add(&self.database, observer);
    }

    fn unobserve(&self, observer: &Observer) {
        self.observers.remove(&self.database, observer);
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.choose_indexes(wanted).await.map_err(error) })
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.complete_indexes().await.map_err(error) })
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
        Box::pin(self.database.closed())
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.observers.close(&self.database).await;
            self.database.close().await;
        })
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(Page::guarded(self, query, guard))
    }

    fn has_search(&self) -> bool {
        false
    }
}
