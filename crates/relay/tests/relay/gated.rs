//! A store whose pages and inserts wait for the test, which can so force each interleaving.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use esker_events_api::{
    BoxFuture, ChangeLog, Check, Error, EventStore, Filters, Guard, Indexes, Observer, Outcome, Page,
    Position, Quarantine, Query, Refused, Reporter, Stats, audience::Audiences, turn::Begun,
};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, EventId, PublicKey};
use tokio::sync::Semaphore;

use crate::support::{memory, patiently};

/// A gate in front of some work. While it is closed, the work waits until the test lets it pass.
pub(crate) struct Gate {
    closed: AtomicBool,
    arrivals: Semaphore,
    passes: Semaphore,
}

impl Gate {
    fn new() -> Self {
        Self {
            closed: AtomicBool::new(false),
            arrivals: Semaphore::new(0),
            passes: Semaphore::new(0),
        }
    }

    /// Closes the gate.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Opens the gate, also for the work that waits already.
    pub(crate) fn open(&self) {
        self.closed.store(false, Ordering::SeqCst);
        self.passes.add_permits(1000);
    }

    /// Waits until one more piece of work has arrived at the gate.
    pub(crate) async fn arrived(&self) {
        patiently(self.arrivals.acquire()).await.unwrap().forget();
    }

    /// Lets `count` pieces of work pass.
    pub(crate) fn let_pass(&self, count: usize) {
        self.passes.add_permits(count);
    }

    async fn pass(&self) {
        if self.closed.load(Ordering::SeqCst) {
            self.arrivals.add_permits(1);
            self.passes.acquire().await.unwrap().forget();
        }
    }
}

pub(crate) struct Gated {
    inner: MemoryStore,
    /// The gate before a page takes its snapshot.
    pub(crate) before_page: Gate,
    /// The gate after a page took its snapshot.
    pub(crate) after_page: Gate,
    /// The gate between the commit of events and its result.
    pub(crate) after_insert: Gate,
    /// Errors for the next pages and counts.
    pub(crate) failures: Mutex<Vec<Error>>,
    /// Makes the lookup of stored events panic.
    pub(crate) panicking: AtomicBool,
    /// Makes each page use up the whole budget of its query.
    pub(crate) is_slow: AtomicBool,
    /// Makes inserts fail.
    pub(crate) failing_inserts: AtomicBool,
    /// Makes it a store that has no quarantine.
    pub(crate) lacks_quarantine: AtomicBool,
    /// The number of observers.
    pub(crate) observers: AtomicUsize,
}

impl Gated {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            inner: memory(),
            before_page: Gate::new(),
            after_page: Gate::new(),
            after_insert: Gate::new(),
            failures: Mutex::default(),
            panicking: AtomicBool::new(false),
            is_slow: AtomicBool::new(false),
            failing_inserts: AtomicBool::new(false),
            lacks_quarantine: AtomicBool::new(false),
            observers: AtomicUsize::new(0),
        })
    }

    fn failure(&self) -> Option<Error> {
        self.failures.lock().unwrap().pop()
    }
}

impl EventStore for Gated {
    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        self.inner.insert_together(events)
    }

    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        Box::pin(async move {
            if self.failing_inserts.load(Ordering::SeqCst) {
                return vec![Outcome::Failed("the disk is full".into()); events.len()];
            }
            let outcomes = self.inner.insert_batch(events).await;
            self.after_insert.pass().await;
            outcomes
        })
    }

    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        // A relay reads its rooms while it starts, and a test may have closed a gate by then.
        let is_of_rooms = |filter: &esker_nostr::Filter| {
            filter
                .kinds
                .as_ref()
                .is_some_and(|kinds| kinds.contains(&esker_relay::internal::ROOM_RECORD))
        };
        if query.filters.iter().any(is_of_rooms) {
            return self.inner.page(query);
        }
        Box::pin(async move {
            self.before_page.pass().await;
            if let Some(error) = self.failure() {
                return Err(error);
            }
            let budget = Duration::from_millis(50);
            if query.spent >= budget {
                return Err(Error::over_budget(budget, &query.filters));
            }
            let mut page = self.inner.page(query).await;
            if let Ok(Page { next: Some(next), .. }) = &mut page
                && self.is_slow.load(Ordering::SeqCst)
            {
                next.spent += budget;
            }
            self.after_page.pass().await;
            page
        })
    }

    fn log(&self) -> &dyn ChangeLog {
        self.inner.log()
    }

    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        match self.failure() {
            Some(error) => Box::pin(async { Err(error) }),
            None => self.inner.count(filters),
        }
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        assert!(!self.panicking.load(Ordering::SeqCst), "as the test asked");
        self.inner.contains(ids)
    }
    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        let failing = self.failing_inserts.load(Ordering::SeqCst);
        Box::pin(async move { if failing { Err(Error::DiskFull) } else { Ok(()) } })
    }
    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        self.inner.snapshot(filters, max)
    }
    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.inner.delete(filters)
    }
    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.inner.delete_expired()
    }
    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        self.inner.authors_missing_outbox()
    }
    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        self.inner.stats()
    }
    fn observe(&self, observer: Observer) {
        self.observers.fetch_add(1, Ordering::SeqCst);
        self.inner.observe(observer);
    }
    fn unobserve(&self, observer: &Observer) {
        self.observers.fetch_sub(1, Ordering::SeqCst);
        self.inner.unobserve(observer);
    }
    fn quarantine(&self) -> Option<&dyn Quarantine> {
        self.inner
            .quarantine()
            .filter(|_| !self.lacks_quarantine.load(Ordering::SeqCst))
    }
    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(Page::guarded(self, query, guard))
    }

    /// With audiences, guarded reads would bypass `page`.
    fn audiences(&self) -> Option<&dyn Audiences> {
        None
    }

    fn is_known_duplicate(&self, event: &Event) -> bool {
        self.inner.is_known_duplicate(event)
    }

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        self.inner.begin_turn()
    }

    fn readers(&self) -> usize {
        self.inner.readers()
    }

    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.inner.finish_removals()
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        self.inner.check(check, report)
    }

    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        self.inner.compact(report)
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        self.inner.set_indexes(wanted)
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.inner.build_indexes()
    }

    fn has_search(&self) -> bool {
        self.inner.has_search()
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        self.inner.closed()
    }
}
