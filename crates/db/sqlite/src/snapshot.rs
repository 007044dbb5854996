//! The read transaction in which a reader runs one read, and its deadline.

use std::{
    sync::atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
    time::{Duration, Instant},
};

use rusqlite::Connection;

use crate::{Error, integrity, savepoint::execute};

/// The read transaction of one read. All its statements see the same commits: those made before its first
/// statement. It cannot write.
pub struct Snapshot<'c> {
    conn: &'c Connection,
    deadline: &'c Deadline,
    budget: Duration,
}

impl<'c> Snapshot<'c> {
    pub(crate) fn new(conn: &'c Connection, deadline: &'c Deadline, budget: Duration) -> Self {
        Self {
            conn,
            deadline,
            budget,
        }
    }

    /// The connection, for the caller's own statements. Prepare them with `prepare_cached`. After the
    /// deadline they fail, and the read returns [`Error::OverBudget`].
    pub fn connection(&self) -> &Connection {
        self.conn
    }

    /// Ends the read transaction and begins a new one, which sees the newest commits. A long read that
    /// refreshes does not keep the write-ahead log from being reused. The time budget stays the same.
    pub fn refresh(&mut self) -> Result<(), Error> {
        self.check()?;
        execute(self.conn, "COMMIT")?;
        execute(self.conn, "BEGIN")?;
        Ok(())
    }

    /// Checks the structure of a table and its indexes, and returns the problems. If the table needs an
    /// application's own collation or function, this skips it with a warning in the log (DB-19).
    pub fn check_table(&self, table: &str) -> Result<Vec<String>, Error> {
        Ok(integrity::check_table(self.conn, table)?)
    }

    /// Fails when the deadline has passed. Call it in loops that run long outside of SQL.
    pub fn check(&self) -> Result<(), Error> {
        if self.deadline.has_passed() {
            Err(Error::OverBudget(self.budget))
        } else {
            Ok(())
        }
    }

    /// The time at which the budget is spent, or `None` if the budget is longer than the clock can count.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.time()
    }
}

/// The deadline of the read that a connection runs now. SQLite's progress handler checks it.
pub(crate) struct Deadline {
    /// A fixed reference time, which lets the deadline be stored as an atomic integer.
    origin: Instant,
    /// The deadline in nanoseconds since `origin`, or `NEVER` if there is none.
    at: AtomicU64,
    /// A check has found the deadline passed.
    found_passed: AtomicBool,
}

const NEVER: u64 = u64::MAX;

impl Deadline {
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            at: AtomicU64::new(NEVER),
            found_passed: AtomicBool::new(false),
        }
    }

    pub(crate) fn set(&self, started: Instant, budget: Duration) {
        let at = started
            .saturating_duration_since(self.origin)
            .saturating_add(budget);
        self.found_passed.store(false, Relaxed);
        self.at
            .store(u64::try_from(at.as_nanos()).unwrap_or(NEVER), Release);
    }

    /// Removes the deadline. Returns whether a check had found it passed.
    pub(crate) fn clear(&self) -> bool {
        self.at.store(NEVER, Release);
        self.found_passed.swap(false, Relaxed)
    }

    /// Returns `true` if the deadline has passed, and remembers that for `clear`.
    pub(crate) fn has_passed(&self) -> bool {
        let at = self.at.load(Acquire);
        if at == NEVER || self.origin.elapsed().as_nanos() < u128::from(at) {
            return false;
        }
        self.found_passed.store(true, Relaxed);
        true
    }

    fn time(&self) -> Option<Instant> {
        match self.at.load(Acquire) {
            NEVER => None,
            at => self.origin.checked_add(Duration::from_nanos(at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_k05_a_deadline_passes_at_its_time_and_not_when_cleared() {
        let deadline = Deadline::new();
        assert!(!deadline.has_passed());
        deadline.set(Instant::now(), Duration::ZERO);
        assert!(deadline.has_passed());
        assert!(deadline.clear());
        assert!(!deadline.has_passed());
        deadline.set(Instant::now(), Duration::MAX);
        assert!(!deadline.has_passed());
        assert_eq!(deadline.time(), None);
        assert!(!deadline.clear());
    }
}
