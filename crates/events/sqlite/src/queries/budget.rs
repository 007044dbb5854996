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
use esker_events_api::{Cursor, Error, Progress, Query, audience::Reaches};

use crate::{
    SqliteStore,
    queries::{StopReason, SuspendedMerge, execute, index_scan::Cost, short_query::is_short, sinks::Sink},
    store::error,
    view::{Scope, View},
    writing::SharedState,
};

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
    /// Why the last part ended. `None` before the first.
    ended: Option<StopReason>,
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
        let ended = match self.scan_into_sink(snapshot, thread, time) {
            // `check` fails once the snapshot's deadline has passed. The error is then SQLite's interruption of the
            // short read, and a reader continues.
            Err(_) if thread == QueryThread::Caller && snapshot.check().is_err() => StopReason::Stale,
            ended => ended?,
        };
        self.ended = Some(ended);
        self.spent += began.elapsed();
        Ok(self)
    }

    fn scan_into_sink(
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
            self.progress.as_of.get_or_insert(view.newest_offset);
        }
        ended
    }

    fn needs_another_part(&self, page_time: Duration) -> bool {
        match self.ended {
            Some(StopReason::Complete | StopReason::Full) => false,
            Some(StopReason::OutOfTime) => self.spent < page_time,
            None | Some(StopReason::Stale) => true,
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
        let budget_left = budget.saturating_sub(query.spent);
        if budget_left.is_zero() {
            return Err(over_budget());
        }

        let page_time = page_time.map_or(budget_left, |time| time.min(budget_left));
        let mut execution = Execution {
            shared: self.shared.clone(),
            scope,
            reach,
            progress: Progress::of(&query)?,
            suspended: None,
            sink,
            cost: Cost::default(),
            spent: Duration::ZERO,
            ended: None,
        };

        // `query.spent` is the time of the earlier pages. A query that has proved slow goes straight to a reader.
        // Otherwise it would start its scans on the caller's thread for each page, and have no time left to read.
        let has_proved_slow = query.spent > page_time;
        let mut thread = if !self.short_read.is_zero() && !has_proved_slow && is_short(&query.filters) {
            QueryThread::Caller
        } else {
            QueryThread::Reader
        };

        while execution.needs_another_part(page_time) {
            // The part stops by itself after `time`. At `hard_limit`, SQLite is interrupted.
            let hard_limit = budget_left.saturating_sub(execution.spent);
            let time = page_time.saturating_sub(execution.spent);
            let result = if thread == QueryThread::Caller {
                let time = time.min(self.short_read);
                let part = move |snapshot: &mut Snapshot<'_>| execution.execute_part(snapshot, thread, time);
                // Planning and starting the scans may take as long as reading the events.
                let hard_limit = hard_limit.min(self.short_read.saturating_mul(2));
                self.database.read_short(hard_limit, part).await
            } else {
                let part = move |snapshot: &mut Snapshot<'_>| execution.execute_part(snapshot, thread, time);
                self.database.read(hard_limit, part).await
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

        let is_complete = execution.ended == Some(StopReason::Complete);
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
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_events_api::{EventStore as _, Options};
    use esker_nostr::{Filter, Keys};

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
                ended: None,
            };
            let begin = move |snapshot: &mut Snapshot<'_>| {
                execution.execute_part(snapshot, QueryThread::Caller, Duration::ZERO)
            };
            let execution = store.database.read(Duration::MAX, begin).await.unwrap();
            assert_eq!(
                (execution.ended, execution.cost.statements),
                (Some(StopReason::OutOfTime), 1)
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
