//! [`SearchStore`], which adds full-text search (NIP-50) to an event store.
//!
//! The [`Indexer`] builds the index from the store's change log. A search waits until the index has reached the log's
//! end, takes candidates from it, and reads them from the wrapped store (`paging.rs`). Counts, outlines and deletions
//! with a search are built on those pages. Every other call goes to the wrapped store.

use std::{
    fmt, mem,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use esker_events_api::{
    BoxFuture, ChangeLog, Check, Detail, Error, EventStore, Filters, Guard, Guarded, Indexes, LogPosition,
    Observer, Outcome, Outline, Page, Pager, Position, Quarantine, Query, Reconcile, Refused, Reporter,
    Stats,
    admission::position,
    audience::{Audiences, Reach},
    count_by_pages,
    search::searches,
    turn::Begun,
};
use esker_nostr::{Canonical, Event, EventId, Filter, PublicKey, negentropy::Answer};
use tokio::{runtime::Handle, sync::OnceCell, task::JoinSet, time::timeout};

use crate::{
    indexer::{Indexer, IndexerMode, Snapshot},
    paging::SearchCursor,
    runtime,
};

/// The number of events that one step of a deletion removes.
const DELETED_AT_ONCE: usize = 5_000;

/// An event store that answers searches. Everything else goes to the store that it wraps.
pub struct SearchStore {
    store: Arc<dyn EventStore>,
    /// The directory of the index. `None` keeps the index in memory.
    folder: Option<PathBuf>,
    /// The limit for a search's working time, and also for its wait until the index has caught up.
    budget: Duration,
    /// A relay's index observes the store. An app's is woken by inserts and searches.
    mode: IndexerMode,
    /// Set by the first search, or by `start`.
    running: OnceCell<RunningIndexer>,
}

/// An open index, and the tasks that keep it up to date.
struct RunningIndexer {
    indexer: Arc<Indexer>,
    tasks: Mutex<JoinSet<()>>,
}

impl SearchStore {
    /// Adds search to a store. The index is in this folder, or in memory. A query ends with an error after
    /// working for `budget`.
    ///
    /// The index is opened by the first search, or by [`start`](Self::start). If its folder cannot be used,
    /// it is built in memory.
    pub fn new(store: Arc<dyn EventStore>, folder: Option<PathBuf>, budget: Duration) -> Self {
        Self {
            store,
            folder,
            budget,
            mode: IndexerMode::Server,
            running: OnceCell::new(),
        }
    }

    /// Adds search to an app's store, and starts indexing in the background (STORE-S09).
    pub fn for_client(
        store: Arc<dyn EventStore>,
        folder: Option<PathBuf>,
        budget: Duration,
    ) -> Result<Arc<Self>, Error> {
        let store = Arc::new(Self {
            mode: IndexerMode::Client,
            ..Self::new(store, folder, budget)
        });

        let starting = Arc::clone(&store);
        runtime::background()?.spawn(async move {
            if let Err(error) = starting.start().await {
                tracing::warn!(%error, "the search index could not be opened; the next search tries again");
            }
        });
        Ok(store)
    }

    /// Opens the index, and keeps it up to date from now on.
    pub async fn start(&self) -> Result<(), Error> {
        self.ensure_started().await.map(drop)
    }

    /// Returns the indexer, and starts it at the first call.
    async fn ensure_started(&self) -> Result<&Arc<Indexer>, Error> {
        let running = self.running.get_or_try_init(|| self.start_indexer()).await?;
        Ok(&running.indexer)
    }

    /// Opens the index, and spawns its two tasks: one writes the folder, and the other indexes the newest events in
    /// memory.
    async fn start_indexer(&self) -> Result<RunningIndexer, Error> {
        let (indexer, writer) =
            Indexer::open(Arc::clone(&self.store), self.folder.clone(), self.mode).await?;
        let runtime = self.runtime()?;
        let mut tasks = JoinSet::new();
        tasks.spawn_on(Arc::clone(&indexer).keep_folder(writer), &runtime);
        tasks.spawn_on(Arc::clone(&indexer).keep_newest(), &runtime);
        Ok(RunningIndexer {
            indexer,
            tasks: Mutex::new(tasks),
        })
    }

    /// Returns the runtime for the indexer's tasks and timers.
    fn runtime(&self) -> Result<Handle, Error> {
        match self.mode {
            IndexerMode::Server => runtime::current(),
            // An app may stop driving the runtime on which it has opened the store.
            IndexerMode::Client => runtime::background(),
        }
    }

    /// Wraps a write so that it wakes the task that writes the folder. Only `Client` mode needs that, because its index
    /// does not observe the store.
    fn then_wake_indexer<'a, T: 'a>(&'a self, write: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if self.mode == IndexerMode::Server {
            return write;
        }
        Box::pin(async move {
            let result = write.await;
            if let Some(running) = self.running.get() {
                running.indexer.wake_folder.notify_one();
            }
            result
        })
    }

    /// Takes the indexer's tasks, to end them. The set is empty if the indexer has not started.
    fn take_tasks(&self) -> JoinSet<()> {
        self.running.get().map_or_else(JoinSet::new, |running| {
            mem::take(&mut *running.tasks.lock().unwrap_or_else(PoisonError::into_inner))
        })
    }

    /// Waits until the index has every change up to `end`, and returns a snapshot of it (STORE-S06).
    async fn snapshot_at(&self, indexer: &Indexer, end: LogPosition) -> Result<Arc<Snapshot>, Error> {
        let mut newest = indexer.snapshot.subscribe();
        let is_enough =
            |snapshot: &Option<Arc<Snapshot>>| snapshot.as_ref().is_some_and(|snapshot| snapshot.covers(end));
        if !is_enough(&newest.borrow()) {
            indexer.wake_newest.notify_one();
        }

        let runtime = self.runtime()?;

        // Create the timer on the indexer's runtime, because the caller's thread may have none.
        let caught_up = {
            let _context = runtime.enter();
            timeout(self.budget, newest.wait_for(is_enough))
        };
        match caught_up.await {
            Ok(Ok(snapshot)) => Ok(snapshot.clone().expect("it covers the log")),
            Ok(Err(_)) => Err(Error::Closed),
            Err(_) => Err(Error::SearchNotReady),
        }
    }

    /// Reads a page of a search, without the events that a guard hides.
    async fn search_page(&self, guard: Option<Arc<dyn Guard>>, mut query: Query) -> Result<Page, Error> {
        let guarded = guard
            .clone()
            .map(|guard| Guarded::new(Arc::clone(&self.store), guard));
        let store: &dyn EventStore = guarded.as_ref().map_or(&*self.store, |guarded| guarded);

        if query.spent > self.budget {
            return Err(Error::over_budget(self.budget, &query.filters));
        }

        if let Some(cursor) = query.cursor.take() {
            let as_of = query.as_of.unwrap_or(i64::MAX);
            return cursor
                .state::<SearchCursor>()?
                .clone()
                .page(store, query, as_of)
                .await;
        }

        // The first page waits for the index, so that a search finds every event committed before it.
        let indexer = self.ensure_started().await?;
        let end = self.store.log().end().await?;
        let snapshot = self.snapshot_at(indexer, end).await?;

        // The guard must know the same changes as the index, to judge the events that the index finds.
        if let Some(guard) = &guard {
            guard.catch_up(end.offset()).await?;
        }

        let reach = |filter: &Filter| guard.as_ref().map_or(Reach::ALL, |guard| guard.reach(filter));
        let cursor = SearchCursor::begin(&query.filters, reach, indexer.folder().fields(), snapshot)?;
        let as_of = query.as_of.unwrap_or(end.offset());
        cursor.page(store, query, as_of).await
    }

    /// Returns the `Position` (time and id) of a query's first `max` events, in the order of the result.
    async fn positions(&self, filters: Filters, max: usize) -> Result<Vec<Position>, Error> {
        let mut positions = Vec::new();
        let mut pager = Pager::new(Query::new(filters));
        while positions.len() < max
            && let Some(page) = pager.page(self).await?
        {
            positions.extend(page.events.iter().map(|json| position(&Canonical::new(json))));
        }
        positions.truncate(max);
        Ok(positions)
    }

    /// Deletes what a query with searches finds, and what its other filters match.
    async fn delete_found(&self, filters: Filters) -> Result<u64, Error> {
        // A filter with no condition besides a search or a limit deletes nothing (STORE-F10).
        let allowed: Filters = filters
            .iter()
            .filter(|filter| Query::may_delete(filter))
            .cloned()
            .collect();
        let found = self.positions(Arc::clone(&allowed), usize::MAX).await?;

        let mut deleted = 0;
        for part in found.chunks(DELETED_AT_ONCE) {
            let named = Filter {
                ids: Some(part.iter().map(|position| position.id).collect()),
                ..Filter::default()
            };
            deleted += self.store.delete([named].into()).await?;
        }
        Ok(deleted)
    }
}

impl fmt::Debug for SearchStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SearchStore")
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}

/// True if a query needs the index.
fn is_search(filters: &[Filter]) -> bool {
    filters.iter().any(searches)
}

// A method left to its default would hide the wrapped store's own.
#[deny(clippy::missing_trait_methods)]
impl EventStore for SearchStore {
    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        if is_search(&query.filters) {
            Box::pin(self.search_page(None, query))
        } else {
            self.store.page(query)
        }
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        if !is_search(&query.filters) {
            return self.store.guarded_page(query, guard);
        }
        Box::pin(self.search_page(Some(guard), query))
    }

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        self.store.begin_turn()
    }

    fn query(&self, filters: Filters) -> BoxFuture<'_, Result<Vec<Bytes>, Error>> {
        if !is_search(&filters) {
            return self.store.query(filters);
        }
        Box::pin(async move {
            let mut events = Vec::new();
            let mut pager = Pager::new(Query::new(filters));
            while let Some(page) = pager.read(|query| self.search_page(None, query)).await? {
                events.extend(page.events);
            }
            Ok(events)
        })
    }

    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        if !is_search(&filters) {
            return self.store.count(filters);
        }
        Box::pin(count_by_pages(self, filters))
    }

    fn count_page(&self, query: Query) -> BoxFuture<'_, Result<(u64, Option<Query>), Error>> {
        if !is_search(&query.filters) {
            return self.store.count_page(query);
        }
        Box::pin(async move {
            let page = self.page(query).await?;
            Ok((page.events.len() as u64, page.next))
        })
    }

    fn outline(&self, query: Query, detail: Detail) -> BoxFuture<'_, Result<Outline, Error>> {
        if is_search(&query.filters) {
            Box::pin(Outline::of_page(self, query, detail))
        } else {
            self.store.outline(query, detail)
        }
    }

    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        if !is_search(&filters) {
            return self.store.snapshot(filters, max);
        }
        Box::pin(async move {
            // One position more than `max` tells the caller that the result is too large.
            let mut positions = self.positions(filters, max.saturating_add(1)).await?;
            positions.sort_unstable();
            Ok(positions)
        })
    }

    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        if is_search(&filters) {
            Box::pin(self.delete_found(filters))
        } else {
            self.store.delete(filters)
        }
    }

    fn has_search(&self) -> bool {
        true
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        self.store.closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.mode == IndexerMode::Server {
                self.take_tasks().abort_all();
                return self.store.close().await;
            }

            // The app may reopen or remove the folder next, so wait until the tasks have released it. They end when the
            // wrapped store closes. `for_client` may still be starting them, and `start` waits for that.
            self.store.close().await;
            drop(self.start().await);
            let mut tasks = self.take_tasks();
            while tasks.join_next().await.is_some() {}
        })
    }

    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        self.then_wake_indexer(self.store.insert_batch(events))
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        self.then_wake_indexer(self.store.insert_together(events))
    }

    fn insert(&self, event: Arc<Event>) -> BoxFuture<'_, Outcome> {
        self.then_wake_indexer(self.store.insert(event))
    }

    fn is_known_duplicate(&self, event: &Event) -> bool {
        self.store.is_known_duplicate(event)
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        self.store.contains(ids)
    }

    fn readers(&self) -> usize {
        self.store.readers()
    }

    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        self.store.reconcile(step)
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.store.delete_expired()
    }

    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.store.finish_removals()
    }

    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        self.store.authors_missing_outbox()
    }

    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        self.store.stats()
    }

    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.store.check_writable()
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        self.store.check(check, report)
    }

    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        self.store.compact(report)
    }

    fn observe(&self, observer: Observer) {
        self.store.observe(observer);
    }

    fn unobserve(&self, observer: &Observer) {
        self.store.unobserve(observer);
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        self.store.set_indexes(wanted)
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.store.build_indexes()
    }

    fn quarantine(&self) -> Option<&dyn Quarantine> {
        self.store.quarantine()
    }

    fn audiences(&self) -> Option<&dyn Audiences> {
        self.store.audiences()
    }

    fn log(&self) -> &dyn ChangeLog {
        self.store.log()
    }
}

#[cfg(test)]
mod tests;
