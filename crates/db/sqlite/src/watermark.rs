//! Lets a reader wait until what it has read is on the disk (DB-22).
//!
//! Readers see a commit before its flush. A power cut can take it back, and its offsets would then be used again.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use crate::{Database, Error, Snapshot, wakes};

/// Tracks up to which value a counter, such as an offset, is durable. The counter must grow in commit order.
#[derive(Debug, Default)]
pub struct Watermark {
    /// The highest value that this handle has committed.
    committed: AtomicI64,
    /// The highest value that is known to be on the disk.
    flushed: AtomicI64,
}

impl Watermark {
    /// Notes a commit of this handle, whose flush a reader can share. Call it after the commit.
    pub fn commit(&self, value: i64) {
        self.committed.fetch_max(value, SeqCst);
    }

    /// Resolves when the commit that has given the counter this value is durable.
    pub async fn wait(&self, database: &Database, value: i64) -> Result<(), Error> {
        if value <= self.flushed.load(SeqCst) {
            return Ok(());
        }

        let shared = database.shared();
        // A commit of this handle has requested its flush already. Another process's commit needs a new flush.
        let is_own = value <= self.committed.load(SeqCst);
        shared.flushes.wait(is_own).await?;
        // The wait also ends after a failed flush, which stops the handle.
        shared.check_no_fault()?;
        self.flushed.fetch_max(value, SeqCst);
        Ok(())
    }
}

/// The id of the newest wake that a read has seen. The ids grow in commit order, so once it is durable, every earlier
/// commit is too.
#[derive(Debug, Clone, Copy)]
pub struct SeenWake(i64);

impl SeenWake {
    /// Reads the newest wake in a snapshot.
    pub fn of(snapshot: &Snapshot<'_>) -> Result<Self, Error> {
        Ok(Self(wakes::newest(snapshot.connection())?))
    }

    /// Resolves when the wake's commit is durable.
    pub async fn flushed(self, database: &Database) -> Result<(), Error> {
        database.shared().wakes.wait(database, self.0).await
    }
}
