//! Chooses the connection that a query reads from, and tracks the time that is left to the query.
//!
//! A query has one time budget for all its rounds. A read replica may execute a statement only if it has the primary's
//! change log up to the needed offset.

use std::{sync::Arc, time::Duration};

use esker_db_postgres::{Error, OpenTransaction, Planner};
use esker_events_api::keys::Key;
use tokio_postgres::Row;

use super::RouteRequest;
use crate::{
    log,
    parameters::Parameters,
    replicas::{LogEnd, Replica},
    shared::SharedState,
};

/// The connection that a query reads from.
pub(crate) enum Source<'s> {
    /// The connections of the pools.
    Pool(PoolSource<'s>),
    /// The transaction of a write, so that the query sees that write's changes. It has no time budget.
    Write(&'s mut OpenTransaction),
}

/// The primary and its replicas, for one round of a query.
pub(crate) struct PoolSource<'s> {
    shared: &'s SharedState,
    /// The time that is left to the query.
    left: &'s mut Duration,
    route: Route,
}

/// The server for the next statement. Once chosen, it changes only to the primary, so that no statement sees
/// less than an earlier one.
enum Route {
    Undecided,
    Primary,
    /// A replica, with the end of the primary's log that it must reach, and the primary's generation.
    Replica(Arc<Replica>, LogEnd, Option<i64>),
}

/// The SQL expression for the generation, for use in a query of `event_log`. It combines these values with XOR (`#`):
///
/// - The random number in `event_era`. That table is unlogged, so a crash or a fail-over empties it, and the generation
///   is then null.
/// - The table's OID and the server's start time. They reveal a restore, which brings back the same random number.
/// - `has_audiences`, which changes when the store begins to assign events to rooms (NIP-29 groups).
pub(super) const GENERATION: &str = "(SELECT number # tableoid::bigint FROM {schema}.event_era WHERE one) \
    # (date_part('epoch', pg_postmaster_start_time()) * 1e6)::bigint # has_audiences::int";

/// The microseconds that the server has spent on a statement that is its own transaction. Time spent waiting
/// for this process or the network does not count against a query's budget (STORE-K05).
const SERVER_MICROS: &str = "(date_part('epoch', clock_timestamp() - now()) * 1e6)::bigint";

impl<'s> Source<'s> {
    /// Creates a source that reads from the pools, and subtracts each statement's time from `left`.
    pub(crate) fn pool(shared: &'s SharedState, left: &'s mut Duration) -> Self {
        let route = if shared.replicas.any() && !shared.database.is_standby() {
            Route::Undecided
        } else {
            Route::Primary
        };
        Self::Pool(PoolSource { shared, left, route })
    }

    /// Returns the primary's generation and newest offset, if a replica may run the next statement. The
    /// replica cannot read the generation itself, because the unlogged `event_era` is not replicated.
    pub(super) async fn primary(&mut self) -> Result<Option<(Option<i64>, i64)>, Error> {
        let Self::Pool(pool) = self else { return Ok(None) };
        pool.choose_route().await?;
        Ok(match pool.route {
            Route::Replica(_, end, generation) => Some((generation, end.offset)),
            Route::Undecided | Route::Primary => None,
        })
    }

    /// Returns `true` if the query has no time left.
    pub(super) fn is_spent(&self) -> bool {
        matches!(self, Self::Pool(pool) if pool.left.is_zero())
    }

    /// Makes later statements see all changes up to `offset`, even on a replica.
    pub(super) fn needs(&mut self, offset: i64) {
        if let Self::Pool(PoolSource {
            route: Route::Replica(_, end, _),
            ..
        }) = self
        {
            end.offset = end.offset.max(offset);
        }
    }

    /// Runs a `SELECT`, and charges its time to the query. `columns` is all the SQL after that keyword. In the result,
    /// the caller's columns start at index 1, after [`SERVER_MICROS`].
    pub(super) async fn select(
        &mut self,
        columns: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, Error> {
        let sql = format!("SELECT {SERVER_MICROS}, {columns}");
        match self {
            Self::Pool(pool) => {
                let rows = pool.read(&sql, parameters).await;

                // The statement's microseconds are in column 0. A timeout uses up all the time that is left.
                let worked = match &rows {
                    Ok(rows) => rows.last().map_or(0, |row| row.get(0)),
                    Err(Error::Timeout { .. }) => i64::MAX,
                    Err(_) => 0,
                };
                *pool.left = pool
                    .left
                    .saturating_sub(Duration::from_micros(worked.unsigned_abs()));
                rows
            }
            Self::Write(transaction) => transaction.query(&sql, &parameters.list()).await,
        }
    }
}

impl PoolSource<'_> {
    /// Chooses a replica or the primary, unless the route is decided already.
    async fn choose_route(&mut self) -> Result<(), Error> {
        if !matches!(self.route, Route::Undecided) {
            return Ok(());
        }

        // Ask the primary for its present state: the end of its log, and its generation.
        let now = self.shared.route_requests.submit(RouteRequest).await?;

        // A fail-over may lose commits that a replica still has. `has_new_timeline` is true until the new primary has
        // skipped their offsets, and no replica is used meanwhile. Otherwise the replicas take turns.
        let replica = self.shared.replicas.next().filter(|_| !now.has_new_timeline);
        self.route = replica.map_or(Route::Primary, |replica| {
            Route::Replica(replica, now.end, now.generation)
        });
        Ok(())
    }

    /// Runs a statement on the chosen replica, and falls back to the primary if the replica fails or is behind.
    async fn read(&mut self, sql: &str, parameters: &Parameters<'_>) -> Result<Vec<Row>, Error> {
        self.choose_route().await?;
        if let Route::Replica(replica, end, _) = &self.route
            && let Some(rows) = Box::pin(replica.read(*end, *self.left, sql, parameters)).await
        {
            self.shared.replicas.reads.increment();
            return rows;
        }

        self.route = Route::Primary;
        let database = &self.shared.database;
        match &parameters.list()[..] {
            // A statement without parameters reads only the single row of `event_log`.
            [] => log::read_row(database, sql).await,
            parameters => {
                database
                    .read_planned(Planner::ByIndex, *self.left, sql, parameters)
                    .await
            }
        }
    }
}

/// Decodes the sort keys of the events that an index scan has found. The three columns from `first` on are arrays, one
/// for each field of `Key`. They are null if the scan has found nothing.
pub(super) fn read_keys(row: &Row, first: usize) -> impl Iterator<Item = Key> {
    let column = |index| {
        row.get::<_, Option<Vec<i64>>>(index)
            .unwrap_or_default()
            .into_iter()
    };
    let columns = column(first).zip(column(first + 1)).zip(column(first + 2));
    columns.map(|((time, id_order), seq)| Key { time, id_order, seq })
}
