#![doc = include_str!("../README.md")]

#[cfg(any(feature = "any", feature = "postgres", feature = "sqlite"))]
mod transaction;

use esker_coord::{Effects, Result, Store};

/// Joins transactions of sqlx.
pub trait Join {
    /// Joins the transaction that is open on this connection, in the store's database. Its jobs, events and offsets commit with
    /// the transaction, or not at all.
    fn join<'t, C: Connection>(&self, connection: &'t mut C) -> Result<Effects<'t>>;
}

impl Join for Store {
    fn join<'t, C: Connection>(&self, connection: &'t mut C) -> Result<Effects<'t>> {
        connection.join(self)
    }
}

/// A connection of sqlx to SQLite or PostgreSQL. Write `&mut *tx` for the one that a transaction has.
pub trait Connection {
    #[doc(hidden)]
    fn join<'t>(&'t mut self, store: &Store) -> Result<Effects<'t>>;
}

/// The example of the latest release's page (REL-06).
#[cfg(doctest)]
#[doc = include_str!("../../../../crates/compatibility/examples/adapters/coord/sqlx/README.md")]
struct ReleasedReadme;
