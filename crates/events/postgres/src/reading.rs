//! Reads pages, outlines and counts.
//!
//! A page takes [rounds](crate::queries) until it is full. All pages of a query share its *budget*: the server time
//! that they may take together. [`Source::pool`] subtracts each statement's time from the rest of it.

use std::time::{Duration, Instant};

use esker_db_postgres::{Error as DatabaseError, answer_timeout};
use esker_events_api::{
    BoxFuture, Cursor, Detail, Error, Filters, Options, Outline, Page, PageLimits, Pager, Progress, Query,
    audience::{Reach, Reaches},
};
use tokio::time::timeout;

use crate::{
    PostgresStore, figures,
    queries::{OutlineProgress, QueryExecutor, Round, RoundLimits, Source},
    store::error,
};

impl PostgresStore {
    fn executor(&self, progress: Progress, reach: Reaches) -> QueryExecutor<'_> {
        let mut executor = QueryExecutor::new(&self.shared, progress, self.expired_by());
        executor.reach = reach;
        executor
    }

    /// Returns the current time if queries hide the events that have expired by then, and `None` if they show them
    /// (STORE-W05).
    pub(crate) fn expired_by(&self) -> Option<i64> {
        let Options {
            hide_expired, clock, ..
        } = &self.shared.options;
        hide_expired.then(|| clock.now())
    }

    /// Runs one round of a query, within the rest of its budget.
    async fn next_round(
        &self,
        executor: &mut QueryExecutor<'_>,
        budget_left: &mut Duration,
        wanted: RoundLimits,
    ) -> Result<Round, Error> {
        if budget_left.is_zero() {
            return Err(self.over_budget(&executor.progress.filters));
        }

        let round = executor
            .run_round(&mut Source::pool(&self.shared, budget_left), wanted)
            .await;
        self.within_budget(round, *budget_left, &executor.progress.filters)
            .await
    }

    /// Returns the result of a query's statements, or an error if they have used up its budget.
    async fn within_budget<T>(
        &self,
        result: Result<T, DatabaseError>,
        budget_left: Duration,
        filters: &Filters,
    ) -> Result<T, Error> {
        match result {
            Ok(_) if budget_left.is_zero() => Err(self.over_budget(filters)),
            Err(DatabaseError::Timeout { .. }) if budget_left.is_zero() => {
                Err(self.explain_timeout(filters).await)
            }
            other => other.map_err(error),
        }
    }

    /// Returns the error for a statement that has timed out. The query is to blame only if the server still answers
    /// another statement.
    fn explain_timeout<'q>(&'q self, filters: &'q Filters) -> BoxFuture<'q, Error> {
        Box::pin(async move {
            match timeout(
                answer_timeout(self.database()),
                self.database().read("SELECT 1", &[]),
            )
            .await
            {
                Ok(Ok(_)) => self.over_budget(filters),
                Ok(Err(cause)) => error(cause),
                Err(_) => Error::Engine("Postgres does not answer".into()),
            }
        })
    }

    fn over_budget(&self, filters: &Filters) -> Error {
        let filters = filters.iter().map(ToString::to_string);
        Error::OverBudget {
            budget: self.shared.options.query_budget,
            filter: filters.collect::<Vec<_>>().join(","),
        }
    }

    /// Builds the query for the next page, with the executor's progress and the time spent so far.
    fn next_query(&self, query: Query, executor: QueryExecutor<'_>, budget_left: Duration) -> Query {
        Query {
            as_of: Some(executor.progress.as_of.unwrap_or_default()),
            cursor: Some(Cursor::new(executor.progress)),
            spent: self.shared.options.query_budget.saturating_sub(budget_left),
            ..query
        }
    }

    /// Reads one part of an index-only result. If the indexes alone cannot serve the query, it reads a page of whole
    /// events instead.
    pub(crate) async fn read_outline(
        &self,
        query: Query,
        reach: Reaches,
        detail: Detail,
    ) -> Result<Outline, Error> {
        let mut budget_left = self.shared.options.query_budget.saturating_sub(query.spent);

        // Fails if the earlier pages have used up the budget.
        self.within_budget(Ok(()), budget_left, &query.filters).await?;

        let mut executor = self.executor(Progress::of(&query)?, Reaches::clone(&reach));
        let mut outline = Outline::new(&query.filters, detail);
        // An outline has no JSON, so one part may have as many matches as several pages.
        let most = query.limits.events.saturating_mul(Outline::PAGES);
        let progress = executor
            .extend_outline(
                &mut Source::pool(&self.shared, &mut budget_left),
                &mut outline,
                most,
            )
            .await;

        let more = match self.within_budget(progress, budget_left, &query.filters).await? {
            OutlineProgress::Complete => false,
            OutlineProgress::Partial => true,
            OutlineProgress::NeedsWholeEvents => {
                let spent = self.shared.options.query_budget.saturating_sub(budget_left);
                return Ok(outline.with(self.read_page(Query { spent, ..query }, reach).await?));
            }
        };

        outline.as_of = executor.progress.as_of.unwrap_or_default();
        outline.next = more.then(|| self.next_query(query, executor, budget_left));
        Ok(outline)
    }

    /// Passes the parts of a query's index-only result to `each`, until that returns `false`.
    pub(crate) async fn outline_all(
        &self,
        filters: Filters,
        reach: Reaches,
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
        let budget = self.shared.options.query_budget;
        let mut budget_left = budget.saturating_sub(query.spent);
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
            let round = self.next_round(&mut executor, &mut budget_left, wanted).await?;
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
        let next = more.then(|| self.next_query(query, executor, budget_left));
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
            let budget = self.shared.options.query_budget;
            match figures::count(self.database(), (filter, with_rooms), self.expired_by(), budget).await {
                Err(DatabaseError::Timeout { .. }) => return Err(self.explain_timeout(&filters).await),
                Ok(None) => {}
                other => return other.map(Option::unwrap_or_default).map_err(error),
            }
        }

        // The server can count the rows of an index scan, if each row stands for exactly one match.
        let reach = if with_rooms { Reach::ALL } else { Reach::PUBLIC }.for_each(&filters);
        let mut budget_left = self.shared.options.query_budget;
        let executor = self.executor(
            Progress::of(&Query::new(Filters::clone(&filters)))?,
            Reaches::clone(&reach),
        );
        let counted = executor
            .count(&mut Source::pool(&self.shared, &mut budget_left))
            .await;
        if let Some(counted) = self.within_budget(counted, budget_left, &filters).await? {
            return Ok(counted);
        }

        // Otherwise, read the offsets of all matches and count them.
        let mut count = 0;
        let mut as_of = 0;
        self.outline_all(filters, reach, Detail::Offsets, |part| {
            count += part.offsets.len() as u64;
            as_of = part.as_of;
            true
        })
        .await?;
        Ok((count, as_of))
    }
}
