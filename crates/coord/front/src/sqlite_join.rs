//! Joins transactions of rusqlite (CJ-01).

use esker_coord_runtime::{Effects, Error, ForeignError, Result, Store};
use esker_coord_sqlite::rusqlite::{Connection, OptionalExtension as _, params_from_iter};

/// Joins transactions of rusqlite (CJ-01).
pub trait Join {
    /// Lets `work` use a transaction that the application has opened on the store's file. Its jobs, events
    /// and offsets commit with that transaction. This thread waits for `work`.
    fn join<T, E: From<Error>>(
        &self,
        transaction: &Connection,
        work: impl AsyncFnOnce(&mut Effects<'_>) -> Result<T, E>,
    ) -> Result<T, E>;
}

impl Join for Store {
    fn join<T, E: From<Error>>(
        &self,
        transaction: &Connection,
        work: impl AsyncFnOnce(&mut Effects<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.join_blocking(
            "sqlite",
            |sql, parameters| run(transaction, sql, parameters),
            work,
        )
    }
}

/// Runs one statement on a rusqlite connection, and returns its text value if it has one.
fn run(conn: &Connection, sql: &str, parameters: &[Option<&str>]) -> Result<Option<String>, ForeignError> {
    let found = conn.prepare_cached(sql).and_then(|mut statement| {
        statement
            .query_row(params_from_iter(parameters), |row| row.get(0))
            .optional()
    });
    found.map(Option::flatten).map_err(|error| ForeignError {
        code: error.sqlite_error().map(|error| error.extended_code.to_string()),
        source: error.into(),
    })
}
