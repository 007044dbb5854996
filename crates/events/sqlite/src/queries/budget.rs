//! Executes each query within its time budget (STORE-K05). A cheap query starts on its caller's thread, which
//! saves two thread switches, and moves to a reader's thread if it takes too long.
//!
//! The *budget* limits the time of all pages of a query together, and `page_time` that of one page. A query that
//! exceeds its budget fails, whereas a page that runs out of time ends early.
//!
//! A *part* is one stretch of a page, in one snapshot on one thread. Only the first part may run on the caller's
//! thread, as a *short read*. `SqliteStore::short_read` is the time that this part may take, and zero forbids it. Later
//! parts run on a *reader*, one of the database's threads for reading.

use std::{
    sync::PoisonError,
    time::{Duration, Instant},
};

use esker_db_sqlite::{Error as DatabaseError, Snapshot};
use esker_events_api::{Cursor, Error, Filters, Progress, Query, audience::Reaches};
use esker_nostr::Filter;

use crate::{
    SqliteStore, keys,
    queries::{
        StopReason, SuspendedMerge, counting::fast_count, execute, index_scan::Cost, scan_set::DIRECT_KINDS,
        sinks::Sink,
    },
    store::error,
    view::{Scope, View, newest_offset},
    writing::SharedState,
};

/// The most look-ups in the file with which a query begins on the thread of its caller.
const MAX_SHORT_LOOKUPS: usize = 128;
/// The number of heads that take as long to read as one look-up in the file.
const HEADS_PER_LOOKUP: usize = 32;

/// Estimates the index look-ups of a query, and returns whether they are few enough for its caller's thread. This
/// assumes that the heads of authors are cached. If too many are not, a reader takes over.
fn is_short(filters: &[Filter]) -> bool {
    let lookups = filters.iter().map(|filter| {
        let ids = filter.ids.iter().map(|ids| ids.len());
        let authors = filter.authors.iter().map(|authors| authors.len());
        let kinds = filter.kinds.as_ref().map_or(1, |kinds| kinds.len());
        // The scans for one author or tag value. Up to `DIRECT_KINDS` kinds get a scan each. With more, one look-up
        // lists the rows of all kinds.
        let per_value = if kinds <= DIRECT_KINDS { kinds } else { 1 };
        let tags = filter
            .tags
            .iter()
            .chain(&filter.tags_all)
            .map(|tag| tag.values.len());

        // The number of combinations of ids and tag values, or `None` if the filter has neither.
        let others = ids.chain(tags).reduce(usize::saturating_mul);
        // The number of scans by author, or by kind if the filter names no authors.
        let scans = authors.fold(per_value, usize::saturating_mul);

        match (others, &filter.kinds) {
            // Only authors and kinds: cached heads serve most scans, but each kind costs at least one look-up.
            (None, Some(_)) => scans.div_ceil(HEADS_PER_LOOKUP).max(kinds),
            // Replaceable and addressable kinds have no index rows for pairs of an author and a tag value. The authors
            // and the values are then looked up separately, so their costs add up instead of multiplying.
            (Some(others), Some(kinds)) if !kinds.iter().all(|kind| keys::has_pair_keys(*kind)) => {
                scans.saturating_add(per_value.saturating_mul(others))
            }
            // Otherwise each combination costs one look-up.
            _ => scans.saturating_mul(others.unwrap_or(1)),
        }
    });

    lookups.fold(0, usize::saturating_add) <= MAX_SHORT_LOOKUPS
}

/// The thread that a part of a query runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueryThread {
    /// Other tasks wait for this thread, so it leaves long work to a reader.
    Caller,
    Reader,
}

/// One page of a query.
pub(crate) struct PageResult<S> {
    pub(crate) sink: S,
    /// The query for the next page, if there may be more.
    pub(crate) next: Option<Query>,
    pub(crate) as_of: i64,
}

/// A running query. It can stop on one thread and continue on another.
struct Execution<S> {
    shared: SharedState,
    /// Whether the query also sees expired or vanished events.
    scope: Scope,
    reach: Reaches,
    progress: Progress,
    /// The index scans that the caller's thread has left for a reader to continue.
    suspended: Option<SuspendedMerge>,
    sink: S,
    /// The statements, index rows and events that this page has read.
    cost: Cost,
    /// The time that this page's parts have taken.
    spent: Duration,
    /// Why the last part ended. `Stale` means that the page must continue in a new snapshot, and `Full` that the sink
    /// takes no more. A new page starts as `Stale`, because it too needs a snapshot.
    ended: StopReason,
}

impl<S: Sink> Execution<S> {
    /// Executes one part for about `time`, and records why it ended and how long it took.
    fn execute_part(
        mut self,
        snapshot: &Snapshot<'_>,
        thread: QueryThread,
        time: Duration,
    ) -> Result<Self, DatabaseError> {
        let began = Instant::now();
        self.ended = match self.read(snapshot, thread, time) {
            // `check` fails once the snapshot's deadline has passed. The error is then SQLite's interruption of the
            // short read, and a reader continues.
            Err(_) if thread == QueryThread::Caller && snapshot.check().is_err() => StopReason::Stale,
            ended => ended?,
        };
        self.spent += began.elapsed();
        Ok(self)
    }

    /// Does the work of one part: scans the indexes, and passes the matches to the sink.
    fn read(
        &mut self,
        snapshot: &Snapshot<'_>,
        thread: QueryThread,
        time: Duration,
    ) -> Result<StopReason, DatabaseError> {
        let SharedState {
            options,
            secret,
            memtable,
            event_cache,
            ..
        } = &self.shared;
        let mut view = View::new(
            snapshot.connection(),
            memtable,
            event_cache,
            *secret,
            self.scope,
            options,
        )?;
        view.reach = &self.reach;
        view.may_run_long = thread == QueryThread::Reader;

        let ended = execute(
            &view,
            &mut self.progress,
            &mut self.suspended,
            time,
            &mut self.cost,
            &mut self.sink,
        );

        // The first part that makes progress or ends normally fixes `as_of`. Events that are stored later are not part
        // of the result.
        if self.progress.after.is_some() || ended.as_ref().is_ok_and(|ended| *ended != StopReason::Stale) {
            self.progress.as_of.get_or_insert(view.last);
        }
        ended
    }

    /// Returns `true` if the page needs another part, on a reader.
    fn continues(&self, page_time: Duration) -> bool {
        match self.ended {
            StopReason::Complete | StopReason::Full => false,
            StopReason::OutOfTime => self.spent < page_time,
            StopReason::Stale => true,
        }
    }
}

impl SqliteStore {
    /// Reads one page of a query, until the query ends or `page_time` is over. Only queries for
    /// [visible](Scope::Visible) events have a budget.
    pub(crate) async fn read_page<S: Sink + Send + 'static>(
        &self,
        query: Query,
        scope: Scope,
        page_time: Option<Duration>,
        sink: S,
    ) -> Result<PageResult<S>, Error> {
        self.read_parts(query, scope, Reaches::default(), page_time, sink)
            .await
    }

    /// Like [`read_page`](Self::read_page), for the visible events within `reach`.
    pub(crate) async fn read_page_within<S: Sink + Send + 'static>(
        &self,
        query: Query,
        reach: Reaches,
        sink: S,
    ) -> Result<PageResult<S>, Error> {
        let time = Some(query.limits.time);
        self.read_parts(query, Scope::Visible, reach, time, sink).await
    }

    /// Reads one page part by part: first on the caller's thread if the query is cheap, and then on readers.
    async fn read_parts<S: Sink + Send + 'static>(
        &self,
        query: Query,
        scope: Scope,
        reach: Reaches,
        page_time: Option<Duration>,
        sink: S,
    ) -> Result<PageResult<S>, Error> {
        let budget = match scope {
            Scope::Visible => self.shared.options.query_budget,
            Scope::Stored | Scope::Present => Duration::MAX,
        };
        let over_budget = || Error::over_budget(budget, &query.filters);
        let left = budget.saturating_sub(query.spent);
        if left.is_zero() {
            return Err(over_budget());
        }

        let page_time = page_time.map_or(left, |time| time.min(left));
        let mut execution = Execution {
            shared: self.shared.clone(),
            scope,
            reach,
            progress: Progress::of(&query)?,
            suspended: None,
            sink,
            cost: Cost::default(),
            spent: Duration::ZERO,
            ended: StopReason::Stale,
        };

        // `query.spent` is the time of the earlier pages. A query that has proved slow goes straight to a reader.
        // Otherwise it would start its scans on the caller's thread for each page, and have no time left to read.
        let has_proved_slow = query.spent > page_time;
        let mut thread = if !self.short_read.is_zero() && !has_proved_slow && is_short(&query.filters) {
            QueryThread::Caller
        } else {
            QueryThread::Reader
        };

        while execution.continues(page_time) {
            // The part stops by itself after `time`. `left` is the hard deadline, at which SQLite is interrupted.
            let left = left.saturating_sub(execution.spent);
            let time = page_time.saturating_sub(execution.spent);
            let result = if thread == QueryThread::Caller {
                let time = time.min(self.short_read);
                let part = move |snapshot: &mut Snapshot<'_>| execution.execute_part(snapshot, thread, time);
                // The hard deadline is twice `short_read`, because planning and starting the scans may take as long as
                // reading the events.
                let both = self.short_read.saturating_mul(2);
                self.database.read_short(left.min(both), part).await
            } else {
                let part = move |snapshot: &mut Snapshot<'_>| execution.execute_part(snapshot, thread, time);
                self.database.read(left, part).await
            };

            execution = result.map_err(|failed| match failed {
                DatabaseError::OverBudget(_) => over_budget(),
                failed => error(failed),
            })?;
            thread = QueryThread::Reader;
        }

        // Tests read `last_cost`, to check that a query's work does not grow with the store.
        if scope == Scope::Visible {
            *self.last_cost.lock().unwrap_or_else(PoisonError::into_inner) = execution.cost;
        }

        let is_complete = execution.ended == StopReason::Complete;
        let spent = query.spent + execution.spent;
        if !is_complete && spent >= budget {
            return Err(over_budget());
        }

        let as_of = execution.progress.as_of.expect("a query that has ended has it");
        let next = (!is_complete).then(|| Query {
            cursor: Some(Cursor::new(execution.progress)),
            as_of: Some(as_of),
            spent,
            ..query
        });
        Ok(PageResult {
            sink: execution.sink,
            next,
            as_of,
        })
    }

    /// A count that comes from an index alone, and the newest offset that it includes.
    ///
    /// Returns `None` if events must be read. `filter` is the only one of `filters`, which an error message quotes.
    /// `with_rooms` counts the events that only a room's members may read too.
    pub(crate) async fn fast_count(
        &self,
        filter: &Filter,
        filters: &Filters,
        with_rooms: bool,
    ) -> Result<Option<(u64, i64)>, Error> {
        let filter = filter.clone();
        let expired_by = self
            .shared
            .options
            .hide_expired
            .then(|| self.shared.options.clock.now());
        let budget = self.shared.options.query_budget;

        let counted = self
            .database
            .read(budget, move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                Ok(fast_count(sql, &filter, with_rooms, expired_by)?.zip(Some(newest_offset(sql)?)))
            })
            .await;
        match counted {
            Err(DatabaseError::OverBudget(_)) => Err(Error::over_budget(budget, filters)),
            other => other.map_err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_events_api::{EventStore as _, Options};
    use esker_nostr::Keys;

    use super::*;
    use crate::{Settings, queries::Take, tag_index::shards::restamp};

    #[tokio::test]
    async fn store_k05_a_reader_continues_the_scans_of_a_query_only_in_an_unchanged_store() {
        let author = Keys::from_seed(1);
        let note = |time| Arc::new(author.sign::<&str>(1, time, &[], ""));
        for (change, scans) in [("none", 1), ("event", 2), ("index", 2)] {
            let folder = tempfile::tempdir().unwrap();
            let store = SqliteStore::open(
                &folder.path().join("a.db"),
                Options::default(),
                Settings::default(),
            )
            .unwrap();
            store.insert_batch((1..=40).map(note).collect()).await;
            let collect = |offsets: &mut Vec<i64>, seq: i64, _: bytes::Bytes| {
                offsets.push(seq);
                Take::More
            };
            let execution = Execution {
                shared: store.shared.clone(),
                scope: Scope::Visible,
                reach: Reaches::default(),
                progress: Progress::of(&Query::new([Filter::default()])).unwrap(),
                suspended: None,
                sink: (Vec::new(), collect),
                cost: Cost::default(),
                spent: Duration::ZERO,
                ended: StopReason::Stale,
            };
            let begin = move |snapshot: &mut Snapshot<'_>| {
                execution.execute_part(snapshot, QueryThread::Caller, Duration::ZERO)
            };
            let execution = store.database.read(Duration::MAX, begin).await.unwrap();
            assert_eq!(
                (execution.ended, execution.cost.statements),
                (StopReason::OutOfTime, 1)
            );
            match change {
                "event" => drop(store.insert(note(0)).await),
                "index" => store.merge(|_, sql| restamp(sql, 0)).await.unwrap(),
                _ => {}
            }
            let finish = move |snapshot: &mut Snapshot<'_>| {
                execution.execute_part(snapshot, QueryThread::Reader, Duration::MAX)
            };
            let execution = store.database.read(Duration::MAX, finish).await.unwrap();
            assert!(execution.sink.0.into_iter().eq((1..=40).rev()), "{change}");
            assert_eq!(execution.cost.statements, scans, "{change}");
        }
    }
}
