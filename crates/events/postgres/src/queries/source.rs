//! The connection that a query reads from, and the time that is left to it.

use std::time::Duration;

use esker_db_postgres::{Database, Error, HeldTransaction};
use esker_events_api::keys::Key;
use tokio_postgres::Row;

use crate::{BY_INDEX, parameters::Parameters};

/// The connection that a query reads from.
pub(crate) enum Source<'s> {
    /// The connections of the pool, for the time that is left to the query.
    Pool(&'s Database, &'s mut Duration),
    /// The transaction of a write, with its own changes.
    Write(&'s mut HeldTransaction),
}

/// The microseconds that the server has worked on a statement that is a transaction of its own. A wait for this process or
/// the network does not count as the work of a query (STORE-K05).
const WORKED: &str = "(date_part('epoch', clock_timestamp() - now()) * 1e6)::bigint";

impl Source<'_> {
    /// Runs a query for these columns, which follow [`WORKED`] in the answer.
    pub(super) async fn select(
        &mut self,
        columns: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, Error> {
        let sql = format!("SELECT {WORKED}, {columns}");
        match self {
            Self::Pool(database, left) => {
                let rows = match &parameters.list()[..] {
                    // It reads the log's only row, for which the settings would take longer than any plan.
                    [] => database.read(&sql, &[]).await,
                    parameters => database.read_with(BY_INDEX, **left, &sql, parameters).await,
                };
                let worked = match &rows {
                    Ok(rows) => rows.last().map_or(0, |row| row.get(0)),
                    Err(Error::Timeout { .. }) => i64::MAX,
                    Err(_) => 0,
                };
                **left = left.saturating_sub(Duration::from_micros(worked.unsigned_abs()));
                rows
            }
            Self::Write(transaction) => transaction.query(&sql, &parameters.list()).await,
        }
    }
}

/// The keys that a walk has found: a column for each part of them, empty if there are none.
pub(super) fn read_keys(row: &Row, first: usize) -> impl Iterator<Item = Key> {
    let column = |index| {
        row.get::<_, Option<Vec<i64>>>(index)
            .unwrap_or_default()
            .into_iter()
    };
    let columns = column(first).zip(column(first + 1)).zip(column(first + 2));
    columns.map(|((time, id_order), seq)| Key { time, id_order, seq })
}
