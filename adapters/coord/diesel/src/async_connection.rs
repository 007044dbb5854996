//! The connections of diesel-async.

use diesel_async::RunQueryDsl;
use esker_coord::{
    Effects, Result, Store,
    engine::{BoxFuture, ForeignError, ForeignTransaction},
};

use crate::statement::{answer, statement};

/// Lets a store join diesel-async transactions.
pub trait JoinAsync {
    /// Joins the open transaction on this connection, which must be to the store's database. Jobs, events and
    /// offsets commit atomically with the transaction.
    fn join_async<'t, C: AsyncConnection>(&self, connection: &'t mut C) -> Result<Effects<'t>>;
}

impl JoinAsync for Store {
    fn join_async<'t, C: AsyncConnection>(&self, connection: &'t mut C) -> Result<Effects<'t>> {
        connection.join(self)
    }
}

/// A diesel-async connection to SQLite or PostgreSQL.
pub trait AsyncConnection {
    #[doc(hidden)]
    fn join<'t>(&'t mut self, store: &Store) -> Result<Effects<'t>>;
}

struct Joined<'t, C>(&'t mut C);

macro_rules! connection {
    ($connection:ty, $backend:ty, $database:literal) => {
        impl AsyncConnection for $connection {
            fn join<'t>(&'t mut self, store: &Store) -> Result<Effects<'t>> {
                store.join_foreign(Joined(self))
            }
        }

        impl ForeignTransaction for Joined<'_, $connection> {
            fn database(&self) -> &'static str {
                $database
            }

            fn run<'a>(
                &'a mut self,
                sql: &'a str,
                parameters: &'a [Option<&'a str>],
            ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
                let statement = statement!($backend, sql.to_owned(), parameters);
                Box::pin(async move { answer(statement.load(&mut *self.0).await) })
            }
        }
    };
}

#[cfg(feature = "async-postgres")]
connection!(diesel_async::AsyncPgConnection, diesel::pg::Pg, "postgres");
#[cfg(feature = "async-sqlite")]
connection!(
    diesel_async::sync_connection_wrapper::SyncConnectionWrapper<diesel::SqliteConnection>,
    diesel::sqlite::Sqlite,
    "sqlite"
);
