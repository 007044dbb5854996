//! A store under test with its clock and an observer, and the assertions that rule tests are written with.

use std::{
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use esker_events_api::{
    Accepted, Change, Check, CheckReport, Clock, Error, EventStore, Filters, Finding, Options, Outcome,
    PageLimits, Part, Position, Query, admission::position,
};
use esker_nostr::{Event, EventFields, EventId, Filter};
use esker_testing::thorough::scaled;

use tokio::runtime::Handle;

use crate::{
    Engine,
    counting::outlines_agree,
    engine::{Subject, open},
    naive,
};

/// The time at which a world begins.
pub const NOW: i64 = 1_700_000_000;

/// The relay URL of a world's store.
pub const RELAY: &str = "wss://relay.example";

/// A store that was opened for one test.
pub struct World {
    subject: Box<dyn Subject>,
    runtime: Handle,
    /// The store.
    pub store: Arc<dyn EventStore>,
    /// Its clock.
    pub clock: Clock,
    /// The changes that an observer of the store has received.
    pub log: Arc<Log>,
}

impl World {
    /// A new, empty store of this engine with the suite's usual options: a relay URL and a clock that stands at [`NOW`].
    pub async fn open<E: Engine>() -> Self {
        let (options, clock) = usual();
        Self::new(open::<E>(options).await, clock)
    }

    /// Another new, empty store of the same engine, with changed options.
    pub async fn open_with(&self, change: impl FnOnce(&mut Options)) -> Self {
        let (mut options, clock) = usual();
        change(&mut options);
        Self::new(self.subject.open(options).await, clock)
    }

    fn new(subject: Box<dyn Subject>, clock: Clock) -> Self {
        let store = subject.store();
        Self {
            subject,
            runtime: Handle::current(),
            log: Log::of(&store),
            store,
            clock,
        }
    }

    /// Closes the store and opens it again.
    #[must_use]
    pub async fn reopen(self) -> Self {
        let Self {
            subject,
            store,
            clock,
            ..
        } = self;
        drop(store);
        Self::new(subject.reopen().await, clock)
    }

    /// See [`Engine::coordination`].
    pub fn coordination(&self) -> Option<esker_coord_runtime::Store> {
        self.subject.coordination()
    }

    /// See [`Engine::second`].
    pub async fn second(&self) -> Option<Arc<dyn EventStore>> {
        self.subject.second().await
    }

    /// See [`Engine::fail_on`].
    pub async fn fail_on(&self, kind: u16) -> bool {
        self.subject.fail_on(kind).await
    }

    /// See [`Engine::DAMAGES`].
    pub fn damages(&self) -> &'static [(Part, &'static str)] {
        self.subject.damages()
    }

    /// Makes the store forget its requests and the addresses of its events. Gives `false` if it has no tables.
    pub async fn forget_requests(&self) -> bool {
        for statement in self.subject.forgetting() {
            self.execute(*statement).await;
        }
        !self.subject.forgetting().is_empty()
    }

    /// See [`Engine::execute`].
    pub async fn execute(&self, statement: impl Into<String>) -> u64 {
        self.subject.execute(statement.into()).await
    }

    /// The disagreements that a check finds.
    pub async fn check(&self, repair: bool) -> Vec<Finding> {
        let check = Check {
            repair,
            signatures: true,
        };
        findings(&*self.store, check).await.expect("a check")
    }

    /// See [`Engine::HAS_BUDGET`].
    pub fn has_budget(&self) -> bool {
        self.subject.has_budget()
    }

    /// Runs a future to its end on a thread that the test has spawned.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Submits an event.
    pub async fn submit(&self, event: &Arc<Event>) -> Outcome {
        self.store.insert(event.clone()).await
    }

    /// Submits events one after the other; each must be stored.
    pub async fn put<'a>(&self, events: impl IntoIterator<Item = &'a Arc<Event>>) {
        for event in events {
            assert_eq!(
                self.submit(event).await,
                Outcome::Stored,
                "{}",
                text(event.json())
            );
        }
    }

    /// Asserts what a query with these filters finds, in order, by every way there is to ask: whole, page by page,
    /// by count and by snapshot.
    pub async fn finds<'a>(&self, filters: &[&str], expected: impl IntoIterator<Item = &'a Arc<Event>>) {
        self.finds_by(
            &parse(filters),
            &expected.into_iter().cloned().collect::<Vec<_>>(),
        )
        .await;
    }

    /// The same with parsed filters.
    pub async fn finds_by(&self, filters: &Filters, expected: &[Arc<Event>]) {
        let asked = || {
            filters
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let bytes: Vec<Bytes> = expected.iter().map(|event| event.json().clone()).collect();
        same(
            &self.store.query(filters.clone()).await.expect("query"),
            &bytes,
            &asked,
        );
        // An ordinary run reads a long result in at most 100 pages.
        let factor = scaled(1 + bytes.len() / 100, 1);
        for size in [1, 2, 7] {
            let limits = PageLimits {
                events: size * factor,
                ..PageLimits::default()
            };
            same(&self.paged(filters, limits).await, &bytes, &asked);
        }
        assert_eq!(
            self.count(filters).await,
            bytes.len() as u64,
            "STORE-C01: count of {}",
            asked()
        );
        let positions: Vec<Position> = expected.iter().map(|event| position(&**event)).collect();
        let snapshot = self
            .store
            .snapshot(filters.clone(), usize::MAX)
            .await
            .expect("snapshot");
        assert_eq!(snapshot, positions, "STORE-N01: snapshot of {}", asked());
        assert_eq!(
            outlines_agree(&*self.store, filters, 1).await,
            Ok(()),
            "{}",
            asked()
        );
    }

    /// Asserts that exactly these of the submitted events are found by a filter, and that the live matcher and the
    /// suite's own agree (STORE-F13). The order is checked too; the expected need not be sorted.
    pub async fn matches<'a>(
        &self,
        filter: &str,
        submitted: &[Arc<Event>],
        expected: impl IntoIterator<Item = &'a Arc<Event>>,
    ) {
        let filters = parse(&[filter]);
        let mut expected: Vec<_> = expected.into_iter().cloned().collect();
        expected.sort_by_key(|event| position(&**event));
        for event in submitted {
            let wanted = expected.iter().any(|expected| expected.id() == event.id());
            let shown = || format!("{filter} on {}", text(event.json()));
            assert_eq!(
                naive::matches(&filters[0], event),
                wanted,
                "the suite's matcher: {}",
                shown()
            );
            assert_eq!(filters[0].matches(&**event), wanted, "STORE-F13: {}", shown());
        }
        self.finds_by(&filters, &expected).await;
    }

    /// Asserts what a search finds, in order: in pages of every size, by count, and by snapshot.
    pub async fn ranks<'a>(&self, filters: &[&str], expected: impl IntoIterator<Item = &'a Arc<Event>>) {
        let filters = parse(filters);
        let expected: Vec<_> = expected.into_iter().collect();
        let bytes: Vec<Bytes> = expected.iter().map(|event| event.json().clone()).collect();
        for events in [1, 2, 7, 512] {
            let limits = PageLimits {
                events,
                ..PageLimits::default()
            };
            same(&self.paged(&filters, limits).await, &bytes, &|| {
                format!("{filters:?}")
            });
        }
        assert_eq!(self.count(&filters).await, bytes.len() as u64, "{filters:?}");
        let mut positions: Vec<Position> = expected.iter().map(|event| position(&***event)).collect();
        positions.sort_unstable();
        let snapshot = self
            .store
            .snapshot(filters, usize::MAX)
            .await
            .expect("a snapshot");
        assert_eq!(snapshot, positions);
    }

    /// A query's result, gathered from pages.
    pub async fn paged(&self, filters: &Filters, limits: PageLimits) -> Vec<Bytes> {
        let mut events = Vec::new();
        let mut next = Some(Query::new(filters.clone()).with_limits(limits));
        let mut as_of = None;
        while let Some(query) = next {
            let page = self.store.page(query).await.expect("a page");
            assert!(
                page.events.len() <= limits.events,
                "a page of {} events",
                page.events.len()
            );
            // A page ends with the event that reaches the bound.
            let before_last = page.events.iter().rev().skip(1).map(Bytes::len).sum::<usize>();
            assert!(
                page.events.len() < 2 || before_last < limits.bytes,
                "{before_last} bytes and one event more"
            );
            assert_eq!(
                *as_of.get_or_insert(page.as_of),
                page.as_of,
                "all pages are of one moment"
            );
            events.extend(page.events);
            next = page.next;
        }
        events
    }

    /// The number of events that a query would return. It is the same whether they are counted at once or in parts.
    pub async fn count(&self, filters: &Filters) -> u64 {
        let count = self.store.count(filters.clone()).await.expect("a count");
        let limits = PageLimits {
            time: Duration::ZERO,
            ..PageLimits::default()
        };
        let (mut counted, mut next) = (0, Some(Query::new(filters.clone()).with_limits(limits)));
        while let Some(query) = next {
            let part = self.store.count_page(query).await.expect("a part of a count");
            counted += part.0;
            next = part.1;
        }
        assert_eq!(counted, count, "in parts");
        count
    }

    /// Deletes by filters and tells how many went.
    pub async fn delete(&self, filters: &[&str]) -> u64 {
        self.store.delete(parse(filters)).await.expect("a deletion")
    }

    /// Waits until nothing is left of vanished events.
    pub async fn finish_removals(&self) {
        self.store.finish_removals().await.expect("an answer");
    }

    /// True if an event is stored.
    pub async fn contains(&self, event: &Event) -> bool {
        self.store.contains(vec![event.id()]).await.expect("an answer") == [true]
    }

    /// Asserts what the store holds, nothing else, in order.
    pub async fn holds<'a>(&self, expected: impl IntoIterator<Item = &'a Arc<Event>>) {
        self.finds(&["{}"], expected).await;
    }
}

/// Checks a store, and gives the disagreements.
pub async fn findings(store: &dyn EventStore, check: Check) -> Result<Vec<Finding>, Error> {
    let mut findings = Vec::new();
    let mut report = |report| {
        if let CheckReport::Found(finding) = report {
            findings.push(finding);
        }
    };
    store.check(check, &mut report).await?;
    Ok(findings)
}

/// The suite's usual options, with their clock.
fn usual() -> (Options, Clock) {
    let clock = Clock::manual(NOW);
    let options = Options {
        relay_urls: vec![RELAY.into()],
        clock: clock.clone(),
        ..Options::default()
    };
    (options, clock)
}

/// Filters from JSON.
pub fn parse(filters: &[&str]) -> Filters {
    filters
        .iter()
        .map(|json| Filter::parse(json.as_bytes()).unwrap_or_else(|error| panic!("{json}: {error}")))
        .collect()
}

/// Bytes as text, cut where nobody reads on.
pub fn text(json: &[u8]) -> String {
    String::from_utf8_lossy(&json[..json.len().min(600)]).into_owned()
}

fn same(found: &[Bytes], expected: &[Bytes], asked: &dyn Fn() -> String) {
    let lines = |events: &[Bytes]| {
        events
            .iter()
            .map(|json| text(json))
            .collect::<Vec<_>>()
            .join("\n  ")
    };
    assert!(
        found == expected,
        "{}\nfound\n  {}\nexpected\n  {}",
        asked(),
        lines(found),
        lines(expected)
    );
}

/// The changes that an observer has seen.
#[derive(Default)]
pub struct Log {
    changes: Mutex<Vec<Seen>>,
    grown: Condvar,
}

/// One change, in a form that can be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Seen {
    /// An event left the store.
    Removed(EventId),
    /// An event was accepted; whether it was stored, and at which offset.
    Accepted(EventId, Option<i64>),
}

impl Log {
    /// A log that observes a store from now on.
    pub fn of(store: &Arc<dyn EventStore>) -> Arc<Self> {
        let log = Arc::new(Self::default());
        let observer = log.clone();
        store.observe(Arc::new(move |changes| observer.extend(changes)));
        log
    }

    fn extend(&self, changes: &[Change]) {
        let mut seen = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        seen.extend(changes.iter().map(|change| match change {
            Change::Accepted(Accepted { offset, event }) => Seen::Accepted(event.id(), *offset),
            Change::Removed(removal) => Seen::Removed(removal.id),
        }));
        self.grown.notify_all();
    }

    /// Waits for `count` changes, because an observer may be called after the answer. If they never come, this gives the
    /// changes so far, and the caller's assertion fails.
    pub fn wait(&self, count: usize) -> Vec<Seen> {
        self.wait_while(|seen| seen.len() < count)
    }

    /// As [`wait`](Self::wait), until an event was accepted.
    pub fn wait_for(&self, event: EventId) -> Vec<Seen> {
        let is_event = |seen: &Seen| matches!(seen, Seen::Accepted(id, _) if *id == event);
        self.wait_while(|seen| !seen.iter().any(is_event))
    }

    fn wait_while(&self, is_missing: impl Fn(&[Seen]) -> bool) -> Vec<Seen> {
        let seen = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        let enough = self
            .grown
            .wait_timeout_while(seen, Duration::from_secs(20), |seen| is_missing(seen));
        enough.unwrap_or_else(PoisonError::into_inner).0.clone()
    }
}
