//! Engines with one fault each. The model test finds every one of them and shows it in a few steps.

use std::{marker::PhantomData, sync::Arc};

use bytes::Bytes;
use esker_events_api::{
    BoxFuture, Change, Check, Error, EventStore, Filters, Guard, Indexes, Observer, Options, Outcome, Page,
    Position, Query, Refused, Reporter, Stats, admission::position, audience::Audiences, turn::Begun,
};
use esker_events_memory::MemoryStore;
use esker_events_suite::{Engine, run_model};
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey, kind};
use esker_testing::{rules::block_on, thorough::sample};

/// The difference between a faulty engine and memory.
trait Fault: Send + Sync + 'static {
    /// Replaces the filters of a call.
    fn filters(filters: Filters) -> Filters {
        filters
    }
    /// Replaces a query.
    fn query(query: Query) -> Query {
        query
    }
    /// Replaces a page.
    fn page(page: Page) -> Page {
        page
    }
    /// Runs before an event is inserted. An outcome is given instead of inserting the event.
    fn insert(_store: &MemoryStore, _event: &Event) -> impl Future<Output = Option<Outcome>> + Send {
        async { None }
    }
    /// True if observers are called with a change.
    fn reports(_change: &Change) -> bool {
        true
    }
}

struct Broken<F>(Arc<MemoryStore>, PhantomData<F>);

impl<F: Fault> Engine for Broken<F> {
    const HAS_BUDGET: bool = false;

    async fn open(options: Options) -> Self {
        Self(Arc::new(MemoryStore::open(options)), PhantomData)
    }

    fn store(&self) -> Arc<dyn EventStore> {
        Arc::new(Self(self.0.clone(), PhantomData))
    }
}

impl<F: Fault> EventStore for Broken<F> {
    fn quarantine(&self) -> Option<&dyn esker_events_api::Quarantine> {
        self.0.quarantine()
    }
    fn log(&self) -> &dyn esker_events_api::ChangeLog {
        self.0.log()
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        self.0.insert_together(events)
    }

    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = Vec::new();
            for event in events {
                outcomes.push(match F::insert(&self.0, &event).await {
                    Some(outcome) => outcome,
                    None => self.0.insert(event).await,
                });
            }
            outcomes
        })
    }
    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        self.0.contains(ids)
    }
    fn page(&self, mut query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        let filters = query.filters.clone();
        query.filters = F::filters(filters.clone());
        Box::pin(async move {
            let mut page = F::page(self.0.page(F::query(query)).await?);
            if let Some(next) = &mut page.next {
                next.filters = filters;
            }
            Ok(page)
        })
    }
    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.0.count(F::filters(filters))
    }
    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        self.0.snapshot(F::filters(filters), max)
    }
    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.0.delete(filters)
    }
    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.0.delete_expired()
    }
    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        self.0.authors_missing_outbox()
    }
    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        self.0.stats()
    }
    fn observe(&self, observer: Observer) {
        self.0.observe(Arc::new(move |changes| {
            let reported: Vec<Change> = changes
                .iter()
                .filter(|change| F::reports(change))
                .cloned()
                .collect();
            observer(&reported);
        }));
    }
    fn close(&self) -> BoxFuture<'_, ()> {
        self.0.close()
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(Page::guarded(self, query, guard))
    }

    /// With audiences, guarded reads would bypass `page`.
    fn audiences(&self) -> Option<&dyn Audiences> {
        None
    }

    /// No fault depends on the removal of an observer.
    fn unobserve(&self, _: &Observer) {}

    fn is_known_duplicate(&self, event: &Event) -> bool {
        self.0.is_known_duplicate(event)
    }

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        self.0.begin_turn()
    }

    fn readers(&self) -> usize {
        self.0.readers()
    }

    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.0.finish_removals()
    }

    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.0.check_writable()
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        self.0.check(check, report)
    }

    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        self.0.compact(report)
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        self.0.set_indexes(wanted)
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.0.build_indexes()
    }

    fn has_search(&self) -> bool {
        self.0.has_search()
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        self.0.closed()
    }
}

fn each(filters: &Filters, change: impl Fn(&mut Filter)) -> Filters {
    let mut filters = filters.to_vec();
    filters.iter_mut().for_each(change);
    filters.into()
}

/// Runs the model until it finds the fault, and asserts that the history it prints is short.
#[track_caller]
fn found<F: Fault>(words: &str) {
    let failure = block_on(run_model::<Broken<F>>(0..200, 80)).expect_err("the fault stays unseen");
    let text = failure.to_string();
    assert!(failure.steps() <= 8, "{text}");
    assert!(text.contains(words), "{text}");
    assert!(text.contains(&format!("seed {}", failure.seed())), "{text}");
}

struct Faultless;
impl Fault for Faultless {}

#[test]
#[ignore = "slow"]
fn an_engine_without_a_fault_passes() {
    block_on(run_model::<Broken<Faultless>>(sample(0..30), 80)).expect("the wrapper itself is sound");
}

struct WrongTies;
impl Fault for WrongTies {
    fn page(mut page: Page) -> Page {
        let parse = |json: &Bytes| Event::from_canonical(json.clone()).expect("canonical JSON");
        page.events.sort_by(|a, b| {
            let (a, b) = (position(&parse(a)), position(&parse(b)));
            b.created_at.cmp(&a.created_at).then(b.id.cmp(&a.id))
        });
        page
    }
}

#[test]
#[ignore = "slow"]
fn a_wrong_order_at_equal_times_is_found() {
    found::<WrongTies>("query: the engine gives");
}

struct ForgottenD;
impl Fault for ForgottenD {
    async fn insert(store: &MemoryStore, event: &Event) -> Option<Outcome> {
        if !kind::is_addressable(event.kind()) {
            return None;
        }
        let same = Filter {
            kinds: Some([event.kind()].into_iter().collect()),
            authors: Some([event.pubkey()].into_iter().collect()),
            ..Filter::default()
        };
        let stored = store
            .snapshot([same.clone()].into(), 9)
            .await
            .expect("an open store");
        if stored.iter().any(|stored| *stored < position(event)) {
            return Some(Outcome::Replaced);
        }
        if !stored.contains(&position(event)) {
            store.delete([same].into()).await.expect("an open store");
        }
        None
    }
}

#[test]
#[ignore = "slow"]
fn a_forgotten_d_is_found() {
    found::<ForgottenD>("kind 30");
}

struct ExclusiveUntil;
impl Fault for ExclusiveUntil {
    fn filters(filters: Filters) -> Filters {
        each(&filters, |filter| {
            filter.until = filter.until.map(|until| until.saturating_sub(1));
        })
    }
}

#[test]
#[ignore = "slow"]
fn an_exclusive_until_is_found() {
    found::<ExclusiveUntil>("\"until\":");
}

struct EmptyListIsNone;
impl Fault for EmptyListIsNone {
    fn filters(filters: Filters) -> Filters {
        each(&filters, |filter| {
            filter.kinds = filter.kinds.take().filter(|kinds| !kinds.is_empty());
        })
    }
}

#[test]
#[ignore = "slow"]
fn an_empty_list_taken_for_none_is_found() {
    found::<EmptyListIsNone>("\"kinds\":[]");
}

struct SharedLimit;
impl Fault for SharedLimit {
    fn filters(filters: Filters) -> Filters {
        let limit = filters.iter().filter_map(|filter| filter.limit).min();
        each(&filters, |filter| filter.limit = limit)
    }
}

#[test]
#[ignore = "slow"]
fn a_shared_limit_is_found() {
    found::<SharedLimit>("\"limit\":");
}

struct MovingResult;
impl Fault for MovingResult {
    fn query(query: Query) -> Query {
        Query { as_of: None, ..query }
    }
}

#[test]
#[ignore = "slow"]
fn events_that_slip_into_later_pages_are_found() {
    found::<MovingResult>("of query");
}

struct SilentRemovals;
impl Fault for SilentRemovals {
    fn reports(change: &Change) -> bool {
        !matches!(change, Change::Removed(_))
    }
}

#[test]
#[ignore = "slow"]
fn unreported_removals_are_found() {
    found::<SilentRemovals>("at the end: observer 0 saw");
}

struct Reviving;
impl Fault for Reviving {
    /// Forgets deletions that came before their target.
    async fn insert(store: &MemoryStore, event: &Event) -> Option<Outcome> {
        let named = Filter {
            kinds: Some([5].into_iter().collect()),
            tags: vec![esker_nostr::TagCondition {
                name: 'e',
                values: [event.id().to_string().into_boxed_str()].into_iter().collect(),
            }],
            ..Filter::default()
        };
        store.delete([named].into()).await.expect("an open store");
        None
    }
}

#[test]
#[ignore = "slow"]
fn a_forgotten_deletion_is_found() {
    found::<Reviving>("kind 5");
}
