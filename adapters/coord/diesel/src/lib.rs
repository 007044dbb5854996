#![doc = include_str!("../README.md")]

#[cfg(any(feature = "async-postgres", feature = "async-sqlite"))]
mod async_connection;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod blocking;
#[cfg(any(
    feature = "postgres",
    feature = "sqlite",
    feature = "async-postgres",
    feature = "async-sqlite"
))]
mod statement;

#[cfg(any(feature = "async-postgres", feature = "async-sqlite"))]
pub use async_connection::{AsyncConnection, JoinAsync};
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub use blocking::{Connection, Join};

/// The example of the latest release's page (REL-06).
#[cfg(doctest)]
#[doc = include_str!("../../../../crates/compatibility/examples/adapters/coord/diesel/README.md")]
struct ReleasedReadme;
