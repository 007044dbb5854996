//! [`PostgresStore`], which implements [`EventStore`]. Each call is a few statements on the database handle.
//!
//! The work is done in `writing`, `queries` and `figures` (counts and other small reads). This file runs a query's
//! *rounds* (a few statements each) until a page is full, and enforces its *budget*: the server time that all its pages
//! may take together. The rest of the budget is called `left`, and `Source::pool` subtracts each statement's time from
//! it. A query's `Progress` says where its result continues.
//!
//! An *offset* is a position in the change log. A query ignores the events above the offset `as_of`, which its first
//! round fixes. An `Outline` is an index-only result: the matches without their JSON. `Reaches` says for each filter
//! whether it covers public events, and which rooms (NIP-29 groups). Its default covers all events. An event's
//! *audience* is the room that it belongs to. An *observer* is a callback that receives the changes of each commit.

use std::{
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use esker_db_postgres::{
    Batcher, Database, Error as DatabaseError, Options as DatabaseOptions, check_standbys, patience,
};
use esker_events_api::{
    BoxFuture, ChangeLog, Check, Cursor, Detail, Error, EventStore, Filters, Guard, Indexes, Observer,
    Options, Outcome, Outline, Page, PageLimits, Pager, Position, Progress, Quarantine, Query, Reconcile,
    Refused, Reporter, Stats,
    audience::{self, Audiences, Reach, Reaches},
    quarantine,
    turn::Begun,
};
use esker_nostr::{Event, EventId, PublicKey, negentropy::Answer};
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use crate::{
    check, figures, log, observers,
    queries::{QueryExecutor, Round, RoundLimits, Source},
    replicas::Replicas,
    schema::SCHEMA,
    writing::{Insert, Writer},
};

/// An event store on one Postgres schema, for many relays; clones share it.
#[derive(Clone)]
pub struct PostgresStore {
    /// The state that writes and queries share: the database handle, the options, the caches and the observers.
    pub(crate) writer: Arc<Writer>,
    /// Combines concurrent inserts into one transaction.
    inserts: Arc<Batcher<Insert>>,
}

/// How long `close` may spend on delivering other processes' last commits to the observers.
const FINAL_DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// For this long after a commit, a health check needs no trial commit.
const CONFIRMATION_VALID: Duration = Duration::from_secs(1);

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

            // Each commit sends a *wake*, a PostgreSQL notification. Listen before reading the newest offset, so that
            // every later commit wakes the task `observers::follow`. That task delivers other processes' commits to the
            // observers, and also polls at `interval` in case a wake is lost.
            let wakes = database.listen(observers::channel()).await.map_err(error)?;
            let newest_offset = log::end(&database).await.map_err(error)?.offset();
            // The hashes in the indexes are keyed with this secret, which is different in each store.
            let secret = figures::secret(&database).await.map_err(error)?;
            let is_read_only = figures::is_read_only(&database).await.map_err(error)?;

            let inserts = Arc::new(Batcher::new(&database));
            let writer = Arc::new(Writer::new(
                database,
                options,
                secret,
                newest_offset,
                is_read_only,
            ));

            tokio::spawn(observers::follow(Arc::downgrade(&writer), wakes, interval));
            Ok(Self { writer, inserts })
        })
    }

    /// The database handle that the store is on.
    pub fn database(&self) -> &Database {
        &self.writer.database
    }

    /// Sends queries to a physical standby whenever it has every commit that they must see (STORE-K11). The
    /// store connects in the background, and does without a replica that is down or behind. Call this on a
    /// tokio runtime.
    pub fn add_replica(&self, url: impl Into<String>) {
        Replicas::add(&self.writer, url.into());
    }

    /// The number of statements of queries that replicas have answered.
    pub fn replica_reads(&self) -> u64 {
        self.writer.replicas.reads.get()
    }

    /// Runs a write that continues when its future is dropped.
    pub(crate) fn write<T: Send + 'static, F>(
        &self,
        work: impl FnOnce(Arc<Writer>) -> F + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>>
    where
        F: Future<Output = Result<T, DatabaseError>> + Send + 'static,
    {
        let writer = Arc::clone(&self.writer);
        Box::pin(async move { self.database().run(|_| work(writer)).await.map_err(error) })
    }

    fn executor(&self, progress: Progress, reach: Reaches) -> QueryExecutor<'_> {
        let mut executor = QueryExecutor::new(&self.writer, progress, self.expired_by());
        executor.reach = reach;
        executor
    }

    /// Returns the current time if queries hide the events that have expired by then, and `None` if they show them
    /// (STORE-W05).
    pub(crate) fn expired_by(&self) -> Option<i64> {
        let Options {
            hide_expired, clock, ..
        } = &self.writer.options;
        hide_expired.then(|| clock.now())
    }

    /// Runs one round of a query, within the time that is `left` of its budget.
    async fn next(
        &self,
        executor: &mut QueryExecutor<'_>,
        left: &mut Duration,
        wanted: RoundLimits,
    ) -> Result<Round, Error> {
        if left.is_zero() {
            return Err(self.over_budget(&executor.progress.filters));
        }

        let round = executor.next(&mut Source::pool(&self.writer, left), wanted).await;
        self.within_budget(round, *left, &executor.progress.filters).await
    }

    /// Returns the result of a query's statements, or an error if they have used up its budget.
    async fn within_budget<T>(
        &self,
        result: Result<T, DatabaseError>,
        left: Duration,
        filters: &Filters,
    ) -> Result<T, Error> {
        match result {
            Ok(_) if left.is_zero() => Err(self.over_budget(filters)),
            Err(DatabaseError::Timeout { .. }) if left.is_zero() => Err(self.explain_timeout(filters).await),
            other => other.map_err(error),
        }
    }

    /// Returns the error for a statement that has timed out. The query is to blame only if the server still answers
    /// another statement.
    fn explain_timeout<'q>(&'q self, filters: &'q Filters) -> BoxFuture<'q, Error> {
        Box::pin(async move {
            // `patience` is the time after which a server that should answer at once counts as silent.
            match timeout(patience(self.database()), self.database().read("SELECT 1", &[])).await {
                Ok(Ok(_)) => self.over_budget(filters),
                Ok(Err(cause)) => error(cause),
                Err(_) => Error::Engine("Postgres does not answer".into()),
            }
        })
    }

    fn over_budget(&self, filters: &Filters) -> Error {
        let filters = filters.iter().map(ToString::to_string);
        Error::OverBudget {
            budget: self.writer.options.query_budget,
            filter: filters.collect::<Vec<_>>().join(","),
        }
    }

    /// Builds the query for the next page, with the executor's progress and the time spent so far.
    fn rest(&self, query: Query, executor: QueryExecutor<'_>, left: Duration) -> Query {
        Query {
            as_of: Some(executor.progress.as_of.unwrap_or_default()),
            cursor: Some(Cursor::new(executor.progress)),
            spent: self.writer.options.query_budget.saturating_sub(left),
            ..query
        }
    }

    /// Reads one part of an index-only result. If the indexes alone cannot answer the query, it reads a page of whole
    /// events instead.
    pub(crate) async fn read_outline(
        &self,
        query: Query,
        reach: Reaches,
        detail: Detail,
    ) -> Result<Outline, Error> {
        let mut left = self.writer.options.query_budget.saturating_sub(query.spent);

        // Fails if the earlier pages have used up the budget.
        self.within_budget(Ok(()), left, &query.filters).await?;

        let mut executor = self.executor(Progress::of(&query)?, Reaches::clone(&reach));
        let mut outline = Outline::new(&query.filters, detail);
        // An outline has no JSON, so one part may have as many matches as several pages.
        let most = query.limits.events.saturating_mul(Outline::PAGES);
        let more = executor
            .outline(&mut Source::pool(&self.writer, &mut left), &mut outline, most)
            .await;

        // `None` means that the indexes cannot answer the query. Otherwise `more` says whether another part follows.
        let Some(more) = self.within_budget(more, left, &query.filters).await? else {
            let spent = self.writer.options.query_budget.saturating_sub(left);
            return Ok(outline.with(self.read_page(Query { spent, ..query }, reach).await?));
        };

        outline.as_of = executor.progress.as_of.unwrap_or_default();
        outline.next = more.then(|| self.rest(query, executor, left));
        Ok(outline)
    }

    /// Passes the parts of a query's index-only result to `each`, until that returns `false`.
    async fn outline_all(
        &self,
        (filters, reach): (Filters, Reaches),
        detail: Detail,
        mut each: impl FnMut(Outline) -> bool,
    ) -> Result<(), Error> {
        let mut pager = Pager::new(Query::new(filters).with_limits(PageLimits {
            events: RoundLimits::MANY.events,
            bytes: RoundLimits::MANY.bytes,
            ..PageLimits::default()
        }));
        let outline = |query| self.read_outline(query, Reaches::clone(&reach), detail);
        while let Some(part) = pager.read(outline).await? {
            if !each(part) {
                break;
            }
        }
        Ok(())
    }

    /// Runs rounds until the page is full, its time is up, or the result is complete.
    pub(crate) async fn read_page(&self, query: Query, reach: Reaches) -> Result<Page, Error> {
        let began = Instant::now();
        let limits = query.limits;
        let budget = self.writer.options.query_budget;
        let mut left = budget.saturating_sub(query.spent);
        let mut executor = self.executor(Progress::of(&query)?, reach);

        let mut events = Vec::new();
        let mut offsets = Vec::new();
        let mut bytes = 0;
        let start = executor.progress.after;
        let more = loop {
            let wanted = RoundLimits {
                events: limits.events.max(1) - events.len(),
                bytes: limits.bytes.max(1) - bytes,
            };
            let round = self.next(&mut executor, &mut left, wanted).await?;
            for (offset, json) in round.events {
                bytes += json.len();
                offsets.push(offset);
                events.push(json);
            }

            let is_full = events.len() >= limits.events || bytes >= limits.bytes;
            // A page may end for lack of time only once the query has advanced. Otherwise the next page would repeat
            // these rounds.
            let is_over = began.elapsed() >= limits.time && executor.progress.after != start;
            if !round.more || is_full || is_over {
                break round.more;
            }
        };

        let as_of = executor.progress.as_of.unwrap_or_default();
        let next = more.then(|| self.rest(query, executor, left));
        Ok(Page {
            events,
            offsets,
            as_of,
            next,
        })
    }

    /// Counts with or without the events of rooms, and also returns the newest offset that the count saw.
    ///
    /// It tries three methods, the cheapest first. The first two return `None` if they do not apply.
    pub(crate) async fn count_all(&self, filters: Filters, with_rooms: bool) -> Result<(u64, i64), Error> {
        // A single filter with only kinds and times is counted from stored totals or from one index.
        if let Some(filter) = Progress::plain(&filters) {
            let budget = self.writer.options.query_budget;
            match figures::count(self.database(), (filter, with_rooms), self.expired_by(), budget).await {
                Err(DatabaseError::Timeout { .. }) => return Err(self.explain_timeout(&filters).await),
                Ok(None) => {}
                other => return other.map(Option::unwrap_or_default).map_err(error),
            }
        }

        // The server can count the rows of an index scan, if each row stands for exactly one match.
        let reach = if with_rooms { Reach::ALL } else { Reach::PUBLIC }.for_each(&filters);
        let mut left = self.writer.options.query_budget;
        let executor = self.executor(
            Progress::of(&Query::new(Filters::clone(&filters)))?,
            Reaches::clone(&reach),
        );
        let counted = executor.count(&mut Source::pool(&self.writer, &mut left)).await;
        if let Some(counted) = self.within_budget(counted, left, &filters).await? {
            return Ok(counted);
        }

        // Otherwise, read the offsets of all matches and count them.
        let mut count = 0;
        let mut as_of = 0;
        self.outline_all((filters, reach), Detail::Offsets, |part| {
            count += part.offsets.len() as u64;
            as_of = part.as_of;
            true
        })
        .await?;
        Ok((count, as_of))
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
            let writer = Arc::clone(&self.writer);
            let inserted = self.inserts.submit(Insert { writer, events }).await;
            inserted.unwrap_or_else(|error| vec![Outcome::Failed(error.to_string()); count])
        })
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        let writer = Arc::clone(&self.writer);
        Box::pin(async move {
            let work = async move { writer.insert_together(&events).await };
            let inserted = Box::pin(self.database().run(|_| work)).await;
            inserted.unwrap_or_else(|error: DatabaseError| Err(Refused::failed(&error)))
        })
    }

    /// Begins a write turn: a transaction in which the caller reads and writes while other writers wait.
    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        Box::pin(crate::writing::caller_turn::begin(&self.writer))
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        Box::pin(async move {
            let stored = figures::stored(&self.writer, &ids).await.map_err(error)?;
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
        // `true` includes the events of rooms.
        Box::pin(async move { Ok(self.count_all(filters, true).await?.0) })
    }

    fn outline(&self, query: Query, detail: Detail) -> BoxFuture<'_, Result<Outline, Error>> {
        Box::pin(self.read_outline(query, Reaches::default(), detail))
    }

    /// Returns the time and id of up to `max + 1` matching events, newest first.
    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        Box::pin(async move {
            let mut positions = Vec::new();
            let each = |part: Outline| {
                positions.extend(part.positions.into_iter().flatten());
                positions.len() <= max
            };
            self.outline_all((filters, Reaches::default()), Detail::Positions, each)
                .await?;

            // One position more than `max` tells the caller that the result is too large.
            positions.truncate(max.saturating_add(1));
            Ok(positions)
        })
    }

    /// Answers one message of a reconciliation (NIP-77).
    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(audience::reconcile(self, step))
    }

    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |writer| async move { writer.delete(filters).await })
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(|writer| async move { writer.delete_expired().await })
    }

    /// Returns the authors who have no relay list (kind 10002).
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
        // The statement changes nothing, but a read-only server, a missing privilege or a publication for
        // logical replication can refuse it.
        let trial = "WITH tags AS (DELETE FROM {schema}.event_tags WHERE false), \
            events AS (DELETE FROM {schema}.events WHERE false) \
            SELECT secret, {schema}.waits_for_standby() FROM {schema}.event_log";
        Box::pin(async move {
            let rows = self.database().read(trial, &[]).await.map_err(error)?;
            let row = log::only_row(&rows).map_err(error)?;

            // Fail if another store has replaced the tables, or if this process's writes are stuck on a silent
            // connection.
            self.writer.check_secret(row.get(0)).map_err(error)?;
            self.writer.check_turn().await.map_err(error)?;

            // With synchronous replication, commits hang while the standbys are down. A recent commit shows that they
            // are up.
            let waits_for_standby: bool = row.get(1);
            let confirmed_at = *self
                .writer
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
            check::check(&self.writer, check, report).await?;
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
        let observers = &self.writer.observers;
        observers
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .push(observer);
    }

    fn unobserve(&self, observer: &Observer) {
        let mut observers = self
            .writer
            .observers
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        observers.retain(|other| !Arc::ptr_eq(other, observer));
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |writer| async move { writer.choose_indexes(wanted).await })
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.writer.complete_indexes().await.map_err(error) })
    }

    /// Returns the quarantine, which holds events that were taken out of the store and can be put back.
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
            let _ = timeout(FINAL_DELIVERY_TIMEOUT, self.writer.catch_up()).await;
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
