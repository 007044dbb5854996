//! A snapshot that has kept the database from removing deleted rows for long (CI-20).
//!
//! PostgreSQL cannot vacuum a deleted row while an open transaction, a replication slot or a standby may still read it.
//! Queues delete rows all the time, so an old snapshot makes their tables grow. `esker doctor` and the dashboard warn
//! of it.

use std::fmt;

/// A snapshot is old once it has reached both of these ages.
const OLD_SECONDS: i64 = 60;
const OLD_TRANSACTIONS: i64 = 1_000;

/// The age in transactions at which a snapshot is old if its age in seconds is unknown.
const OLD_TRANSACTIONS_ALONE: i64 = 10_000;

/// A snapshot, and whatever holds it.
#[derive(Debug, Clone)]
pub struct HeldSnapshot {
    /// The kind of holder: `session`, `slot`, `standby` or `prepared`.
    pub kind: String,
    /// The holder's process id, or the name of the slot or the prepared transaction.
    pub holder: String,
    /// The holder in words, such as `session 17 (role ada, application psql)`.
    pub description: String,
    /// The way to release the snapshot.
    pub remedy: String,
    /// The number of writing transactions that the server has begun since.
    pub transactions: i64,
    /// The age of the holder's transaction, if it has one and this role may see it.
    pub seconds: Option<i64>,
}

impl HeldSnapshot {
    /// Returns `true` if the snapshot deserves a warning.
    pub fn is_old(&self) -> bool {
        match self.seconds {
            Some(seconds) => seconds >= OLD_SECONDS && self.transactions >= OLD_TRANSACTIONS,
            None => self.transactions >= OLD_TRANSACTIONS_ALONE,
        }
    }
}

impl fmt::Display for HeldSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has held a snapshot for ", self.description)?;
        if let Some(seconds) = self.seconds {
            write!(f, "{} min and ", seconds / 60)?;
        }
        write!(f, "{} transactions, so deleted rows pile up", self.transactions)
    }
}
