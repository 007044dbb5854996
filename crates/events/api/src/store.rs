//! The trait of all event stores, with its options, errors and figures.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use esker_nostr::{
    Event, EventId, Filter, PublicKey,
    negentropy::{Answer, NegentropyError},
};

use crate::{
    ChangeLog, Check, Clock, Detail, Filters, Guard, Indexes, Observer, Outcome, Outline, Page, Pager,
    Position, Quarantine, Query, Reconcile, Refused, Reporter, audience::Audiences, search::TooManyWords,
    turn::Begun,
};

/// A boxed future, so that the trait is object safe and needs no runtime.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Options common to all engines.
#[derive(Debug, Clone)]
pub struct Options {
    /// The relay's URLs, which requests to vanish may name (STORE-D06, D09). Without any, only `ALL_RELAYS` is honoured.
    pub relay_urls: Vec<String>,
    /// Hides expired events before the sweep removes them (STORE-W05).
    pub hide_expired: bool,
    /// Allows a kind 5 event to also delete and block events of kinds 5 and 62 (STORE-D05).
    pub revocable_deletions: bool,
    /// Lets a kind 5 block the events that it names by id, even if they are dated after it (STORE-D04).
    pub blocks_deleted_ids: bool,
    /// The store's clock.
    pub clock: Clock,
    /// The total time that one query may run, excluding the pauses between pages (STORE-K05).
    pub query_budget: Duration,
    /// How long the change log keeps removals (STORE-L01).
    pub removals_kept: Duration,
    /// The size, in bytes, of this process's cache of recently queried events and index rows.
    pub cached_bytes: u64,
}

impl Options {
    /// Returns the cutoff at `now`: removals older than this are dropped from the change log.
    pub fn forgets_before(&self, now: i64) -> i64 {
        now.saturating_sub(i64::try_from(self.removals_kept.as_secs()).unwrap_or(i64::MAX))
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            relay_urls: Vec::new(),
            hide_expired: false,
            revocable_deletions: false,
            blocks_deleted_ids: false,
            clock: Clock::system(),
            query_budget: Duration::from_secs(5),
            removals_kept: Duration::from_hours(30 * 24),
            cached_bytes: 64 << 20,
        }
    }
}

/// An error from the store. A refused event is an [`Outcome`], not an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A query exceeded its time budget (STORE-K05). The message names the filter.
    #[error("the query took longer than {budget:?}: {filter}")]
    OverBudget {
        /// The query's budget.
        budget: Duration,
        /// The filter, as JSON.
        filter: String,
    },
    /// A query's cursor was created by a different kind of engine.
    #[error("the query was started on another kind of store; start it again")]
    ForeignCursor,
    /// A search has too many words (STORE-S04).
    #[error(transparent)]
    Search(#[from] TooManyWords),
    /// The search index is still being built, and did not catch up within the query's time budget (STORE-S10).
    #[error("the search index is being built; try again later")]
    SearchNotReady,
    /// The peer in a reconciliation sent a message that could not be understood.
    #[error(transparent)]
    Negentropy(#[from] NegentropyError),
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// The disk is full. Nothing was written, and reads still work.
    #[error("the disk is full")]
    DiskFull,
    /// The engine failed. The source is the driver's error.
    #[error("{0}")]
    Engine(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl Error {
    /// Creates the error for a query that has exceeded its budget, with its filters as JSON.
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
/// Dropping a future does not cancel the call: it runs to completion, and only its result is lost. The exceptions
/// are calls that remove many events. These may work in slices, with other writes in between, and then stop after
/// the current slice.
///
/// A *hidden* event is stored but left out of results, such as an expired one that has not been removed yet.
///
/// A wrapper must forward every required method. The provided methods are built on those, and an engine overrides
/// them only to be faster.
pub trait EventStore: Send + Sync + 'static {
    /// Inserts events in one transaction. An event that is refused or cannot be written does not undo the others
    /// (STORE-W08). Outcomes are in input order. The caller must have verified the signatures. Calls take effect
    /// in the order in which their futures were first polled.
    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>>;

    /// Inserts events atomically: either all are stored or none (STORE-W13). As in a batch, each event sees the
    /// effects of the earlier ones.
    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>>;

    /// Inserts one event. It shares a commit with any other pending writes (STORE-W11).
    fn insert(&self, event: Arc<Event>) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            self.insert_batch(vec![event])
                .await
                .pop()
                .unwrap_or_else(|| Outcome::Failed("the store returned no outcome".into()))
        })
    }

    /// Returns `true` only if this exact event, including its signature, is durably stored, and inserting it
    /// now would give [`Outcome::Duplicate`] (STORE-W15). It never waits, so `false` proves nothing.
    fn is_known_duplicate(&self, event: &Event) -> bool;

    /// Begins a write turn, once all other writes have ended (STORE-T01). That is a transaction in which the caller
    /// reads, decides and writes while other writers wait. Apps use `Events::begin`.
    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>>;

    /// Returns whether each id is stored, in input order. Relays call this before verifying a signature.
    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>>;

    /// Reads one page of a query's result. The page contains the query for the next one (STORE-F07, F08).
    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>>;

    /// Like [`page`](Self::page), without the events that a guard hides. They do not count against any limit (STORE-F18).
    /// A store without search can call [`Page::guarded`].
    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>>;

    /// Reads the whole result of a query into memory: canonical JSON, newest first.
    fn query(&self, filters: Filters) -> BoxFuture<'_, Result<Vec<Bytes>, Error>> {
        Box::pin(async move {
            let mut events = Vec::new();
            let mut pager = Pager::new(Query::new(filters));
            while let Some(page) = pager.page(self).await? {
                events.extend(page.events);
            }
            Ok(events)
        })
    }

    /// Counts the distinct events that the query would return, respecting limits (STORE-C01).
    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>>;

    /// Counts part of a query's result, within roughly the time set by [`PageLimits`](crate::PageLimits), so that a
    /// long count yields to other queries. The returned query counts the rest, and is `None` at the end.
    fn count_page(&self, query: Query) -> BoxFuture<'_, Result<(u64, Option<Query>), Error>> {
        Box::pin(async move { Ok((self.count(query.filters).await?, None)) })
    }

    /// Reads a part of a query's result without the text of its events. An engine may then need its indexes alone (STORE-C03).
    fn outline(&self, query: Query, detail: Detail) -> BoxFuture<'_, Result<Outline, Error>> {
        Box::pin(Outline::of_page(self, query, detail))
    }

    /// The number of queries that the store runs concurrently. Further queries wait in arrival order.
    fn readers(&self) -> usize;

    /// Returns the positions of up to `max + 1` events that the query would return, newest first (STORE-N01).
    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>>;

    /// Answers one message of a reconciliation that covers all events, or all events in a time range (STORE-N02).
    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move { step.with_all_positions(self).await })
    }

    /// Removes the events that match the filters, respecting limits, and returns how many were removed (STORE-D08).
    /// Hidden events are removed too, but events accepted after the call began are not. A filter without conditions
    /// removes nothing (STORE-F10, see [`Query::may_delete`]). A removed event can be stored again.
    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>>;

    /// Removes expired events and returns how many were removed (STORE-W05). Also drops removals older than
    /// [`Options::removals_kept`] from the change log.
    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>>;

    /// Resolves once the events removed by earlier vanish requests are completely gone (STORE-D07). An engine may
    /// delete their rows in the background. Call this to wait for the last
    /// [`Change::Removed`](crate::Change::Removed), or for exact [`stats`](Self::stats).
    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns the authors who have a stored event other than a gift wrap but no kind 10002 event, in key order
    /// (STORE-K03). Hidden events are included.
    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>>;

    /// Returns statistics for all stored events, including hidden ones. This is cheap enough for a dashboard
    /// (STORE-K01). Vanished events may be counted until their rows are deleted (see
    /// [`finish_removals`](Self::finish_removals)).
    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>>;

    /// Fails if events cannot currently be stored, for example because the disk is full. It is cheap, and normally
    /// writes nothing.
    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Verifies the store's indexes and other derived data against its events, and reports any inconsistencies
    /// (STORE-K06). It works in slices, so other writes continue. Events accepted after the check began are
    /// skipped.
    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>>;

    /// Reclaims the disk space of removed events, while reads and writes continue (STORE-K07). `report` receives
    /// the number of completed steps and the total. Returns the size on disk before and after, in bytes.
    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>>;

    /// Calls `observer` with the changes of each commit, in commit order, one call at a time. It blocks the writer,
    /// so it must be fast. Commits by other processes on the same store are reported too, in the same order
    /// (LIVE-13). A call without changes says that commits may have been lost in a fail-over (STORE-L05).
    fn observe(&self, observer: Observer);

    /// Removes an observer that was passed to [`observe`](Self::observe) (STORE-L04). An observer must not call this.
    /// [`Observing`](crate::Observing) calls it on drop.
    fn unobserve(&self, observer: &Observer);

    /// Adds the optional indexes that the store lacks. New events are indexed from now on, and older ones by
    /// [`build_indexes`](Self::build_indexes). Results never depend on them (STORE-I01).
    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>>;

    /// Completes the optional indexes, in steps that let other writes run in between. Any process can continue the work.
    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns the quarantine, which keeps removed events so that they can be restored (STORE-Q01). All of Esker's
    /// engines have one.
    fn quarantine(&self) -> Option<&dyn Quarantine>;

    /// Returns the part of the store that knows the room (NIP-29 group) of each event (STORE-A01). With `None`,
    /// a reply that only inherits its parent's room is treated as public.
    fn audiences(&self) -> Option<&dyn Audiences>;

    /// Returns the change log, which records every accepted and removed event so that readers can resume where they
    /// left off (STORE-L01).
    fn log(&self) -> &dyn ChangeLog;

    /// Returns `true` if the store supports filters with a `search` (NIP-50). Otherwise such filters match nothing
    /// (STORE-S05).
    fn has_search(&self) -> bool;

    /// Closes the store once all earlier calls have completed, been reported and returned their results. Later
    /// calls return [`Error::Closed`].
    fn close(&self) -> BoxFuture<'_, ()>;

    /// Resolves once the store is closed and its observers have received the last commit. Live queries end
    /// then (LIVE-20).
    fn closed(&self) -> BoxFuture<'static, ()>;
}

/// Statistics for a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// The number of stored events.
    pub events: u64,
    /// The total size of their canonical JSON, in bytes.
    pub json_bytes: u64,
    /// The number of bytes on disk, if the store has a file.
    pub disk_bytes: u64,
    /// Statistics for each kind, in kind order.
    pub kinds: Vec<KindStats>,
    /// `created_at` of the oldest event.
    pub oldest: Option<i64>,
    /// `created_at` of the newest event.
    pub newest: Option<i64>,
}

/// Statistics for one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindStats {
    /// The kind.
    pub kind: u16,
    /// The number of stored events.
    pub events: u64,
    /// The total size of their canonical JSON, in bytes.
    pub json_bytes: u64,
}
