//! The trait of all event stores, with its options, errors and figures.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use esker_nostr::{
    Event, EventId, Filter, PublicKey,
    negentropy::{Answer, NegentropyError},
};

use crate::{
    ChangeLog, Check, Clock, Filters, Observer, Outcome, Page, Position, Query, Reconcile, Refused, Reporter,
    search::TooManyWords,
};

/// A boxed future, so that the trait is object safe and needs no runtime.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The options that every engine takes.
#[derive(Debug, Clone)]
pub struct Options {
    /// The relay URL that vanish requests may name (STORE-D06). Without one, only `ALL_RELAYS` counts.
    pub relay_url: Option<String>,
    /// Hides expired events before the sweep removes them (STORE-W05).
    pub hide_expired: bool,
    /// Lets a kind 5 delete and block events of kind 5 and 62 too (STORE-D05).
    pub revocable_deletions: bool,
    /// The clock of the store.
    pub clock: Clock,
    /// The working time of one query in all, without the pauses between pages (STORE-K05).
    pub query_budget: Duration,
    /// The time for which the change log keeps removals (STORE-L01).
    pub removals_kept: Duration,
    /// The bytes that this process keeps of the events and index rows that queries have read last.
    pub cached_bytes: u64,
}

impl Options {
    /// The time before which removals are forgotten at `now`.
    pub fn forgets_before(&self, now: i64) -> i64 {
        now.saturating_sub(i64::try_from(self.removals_kept.as_secs()).unwrap_or(i64::MAX))
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            relay_url: None,
            hide_expired: false,
            revocable_deletions: false,
            clock: Clock::system(),
            query_budget: Duration::from_secs(5),
            removals_kept: Duration::from_hours(30 * 24),
            cached_bytes: 64 << 20,
        }
    }
}

/// The reason why the store did not answer. A refused event is an [`Outcome`], not an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A query worked longer than its budget (STORE-K05). The text names the filter.
    #[error("the query took longer than {budget:?}: {filter}")]
    OverBudget {
        /// The query's budget.
        budget: Duration,
        /// The filter, as JSON.
        filter: String,
    },
    /// A query's cursor was made by another kind of engine.
    #[error("the query was begun on another kind of store; begin it again")]
    ForeignCursor,
    /// A search has too many words (STORE-S04).
    #[error(transparent)]
    Search(#[from] TooManyWords),
    /// The other side of a reconciliation sent a message that is not understood.
    #[error(transparent)]
    Negentropy(#[from] NegentropyError),
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// The disk is full. Nothing was written, and reads continue.
    #[error("the disk is full")]
    DiskFull,
    /// The engine failed. The source is the driver's error.
    #[error("{0}")]
    Engine(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl Error {
    /// The error for a query that has used up its budget, with its filters as JSON.
    pub fn over_budget(budget: Duration, filters: &[Filter]) -> Self {
        let filters: Vec<_> = filters.iter().map(ToString::to_string).collect();
        Self::OverBudget {
            budget,
            filter: filters.join(","),
        }
    }
}

/// An event store (STORE-*), shared as `Arc<dyn EventStore>`.
///
/// A dropped future undoes nothing: the call is completed, and only its answer is lost. The calls that remove many events
/// may work in slices, between which others write, and then stop after a slice.
pub trait EventStore: Send + Sync + 'static {
    /// Inserts events in one transaction, each in a savepoint (STORE-W08). Outcomes are in input order. The caller has
    /// checked the signatures. Calls take effect in the order in which their futures were first polled.
    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>>;

    /// Inserts events of which all are stored, or none (STORE-W13). Earlier events count for the later ones, as in a batch.
    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>>;

    /// Inserts one event. Its commit is shared with the other writes that wait (STORE-W11).
    fn insert(&self, event: Arc<Event>) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            self.insert_batch(vec![event])
                .await
                .pop()
                .unwrap_or_else(|| Outcome::Failed("the store gave no outcome".into()))
        })
    }

    /// Tells for each id whether it is stored, in input order. Relays ask before they verify a signature.
    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>>;

    /// Reads one page of a query's result. The page contains the query for the next one (STORE-F07, F08).
    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>>;

    /// Reads the whole result of a query into memory: canonical JSON, newest first.
    fn query(&self, filters: Filters) -> BoxFuture<'_, Result<Vec<Bytes>, Error>> {
        Box::pin(async move {
            let mut events = Vec::new();
            let mut next = Some(Query::new(filters));
            while let Some(query) = next {
                let page = self.page(query).await?;
                events.extend(page.events);
                next = page.next;
            }
            Ok(events)
        })
    }

    /// Counts the events that the query would return, limits included, each once (STORE-C01).
    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>>;

    /// Counts a part of a query's result, in about the time of [`PageLimits`](crate::PageLimits), so that long counts take
    /// turns with other queries. The query that continues counts the rest; it is `None` at the end.
    fn count_page(&self, query: Query) -> BoxFuture<'_, Result<(u64, Option<Query>), Error>> {
        Box::pin(async move { Ok((self.count(query.filters).await?, None)) })
    }

    /// The number of queries that the store answers at the same time. Others wait in the order in which they came.
    fn readers(&self) -> usize {
        std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
    }

    /// The positions of the events that the query would return, newest first, at most `max + 1` (STORE-N01).
    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>>;

    /// Answers a message of a reconciliation that covers all events, or those of a range of time (STORE-N02).
    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move { step.with_all_positions(self).await })
    }

    /// Removes the events that the filters match, limits included, and gives their number (STORE-D08). Hidden events
    /// are removed too, but none that is accepted after the call began. A filter without a condition removes nothing
    /// (STORE-F10, see [`Query::may_delete`]). A removed event can be stored again.
    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>>;

    /// Removes the events that have expired by now, and gives their number (STORE-W05). The change log forgets removals
    /// that are older than [`Options::removals_kept`].
    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>>;

    /// Resolves when nothing is left of the events that were removed by vanish requests before the call (STORE-D07). An
    /// engine may remove their rows in the background. Programs call this to await the last
    /// [`Change::Removed`](crate::Change::Removed), or exact [`stats`](Self::stats).
    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// The authors who have a stored event other than a gift wrap but no kind 10002, in key order (STORE-K03). Hidden
    /// events count.
    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>>;

    /// Figures of all stored events, hidden or not, cheap enough for a dashboard (STORE-K01). Vanished events may count
    /// until their rows are removed (see [`finish_removals`](Self::finish_removals)).
    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>>;

    /// Fails if events cannot be stored now, for example on a full disk. It is cheap, and normally writes nothing.
    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Compares everything that the store keeps beside its events with them, and reports the disagreements (STORE-K06). It
    /// works in slices, while others write. Events that are accepted after it began are left out.
    fn check<'c>(&'c self, _check: Check, _report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Gives the space of removed events back to the disk, while others read and write (STORE-K07). `report` gets the number of steps
    /// that are done, and that of all. Returns the bytes on disk before and after.
    fn compact<'c>(
        &'c self,
        _report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        Box::pin(async { Ok((0, 0)) })
    }

    /// Calls `observer` after each commit with its changes, in commit order, one call at a time. The writer waits for
    /// it, so it must be quick. Commits of other processes on the same store are told too, in the same order (LIVE-13).
    fn observe(&self, observer: Observer);

    /// The change log: everything that was accepted and removed, for readers that continue where they were (STORE-L01).
    fn log(&self) -> &dyn ChangeLog;

    /// True if the store answers filters with a `search` (NIP-50). Otherwise they match nothing (STORE-S05).
    fn has_search(&self) -> bool {
        false
    }

    /// Closes the store after completing, reporting and answering all earlier calls. Later calls give
    /// [`Error::Closed`].
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// The figures of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// The number of stored events.
    pub events: u64,
    /// Bytes of their canonical JSON.
    pub json_bytes: u64,
    /// The number of bytes on disk, if the store has a file.
    pub disk_bytes: u64,
    /// The figures of each kind, in kind order.
    pub kinds: Vec<KindStats>,
    /// `created_at` of the oldest event.
    pub oldest: Option<i64>,
    /// `created_at` of the newest event.
    pub newest: Option<i64>,
}

/// The figures of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindStats {
    /// The kind.
    pub kind: u16,
    /// The number of stored events.
    pub events: u64,
    /// Bytes of their canonical JSON.
    pub json_bytes: u64,
}
