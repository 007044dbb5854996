//! The connections of diesel itself, which block their thread.

use diesel::RunQueryDsl;
use esker_coord::{Effects, Error, Store, engine::ForeignError};

use crate::statement::{answer, statement};

/// Lets a store join diesel transactions.
pub trait Join {
    /// Runs `work` in the open transaction on this connection, which must be to the store's database. Jobs, events
    /// and offsets commit atomically with the transaction. Blocks the current thread until `work` finishes.
    fn join<C: Connection, T, E: From<Error>>(
        &self,
        connection: &mut C,
        work: impl AsyncFnOnce(&mut Effects<'_>) -> Result<T, E>,
    ) -> Result<T, E>;
}

impl Join for Store {
    fn join<C: Connection, T, E: From<Error>>(
        &self,
        connection: &mut C,
        work: impl AsyncFnOnce(&mut Effects<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.join_blocking(
            C::DATABASE,
            |sql, parameters| connection.run(sql, parameters),
            work,
        )
    }
}

/// A diesel connection to SQLite or PostgreSQL.
pub trait Connection {
    #[doc(hidden)]
    const DATABASE: &'static str;

    #[doc(hidden)]
    fn run(&mut self, sql: &str, parameters: &[Option<&str>]) -> Result<Option<String>, ForeignError>;
}

macro_rules! connection {
    ($connection:ty, $backend:ty, $database:literal) => {
        impl Connection for $connection {
            const DATABASE: &'static str = $database;

            fn run(
                &mut self,
                sql: &str,
                parameters: &[Option<&str>],
            ) -> Result<Option<String>, ForeignError> {
                answer(statement!($backend, sql, parameters).load(self))
            }
        }
    };
}

#[cfg(feature = "postgres")]
connection!(diesel::PgConnection, diesel::pg::Pg, "postgres");
#[cfg(feature = "sqlite")]
connection!(diesel::SqliteConnection, diesel::sqlite::Sqlite, "sqlite");
