//! Decides which runs are merged, and when (STORE-K09).
//!
//! The tag index is an LSM tree with size-tiered compaction. Each *shard*, a range of its keys, has several sorted
//! *runs* of rows, and each *flush* of the rows in memory adds one. More runs make queries slower, and more merges
//! make writes slower. A *sweep* is the store's periodic background maintenance.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// A bulk load merges at least this many runs at once.
const WIDE: usize = 16;

/// How soon a run is merged with the smaller ones. The ratio differs between shards, so that their large
/// merges do not all come at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CompactionStrategy {
    /// Merges a run that has at most 0.6 to 1.4 times the rows of all smaller ones. This rewrites less, so it
    /// suits writes that a caller waits for.
    Lazy,
    /// Merges a run that has at most 1.5 to 3.4 times the rows of all smaller ones. This leaves fewer runs to
    /// read, so it suits sweeps.
    Eager,
}

impl CompactionStrategy {
    /// Returns how many of a shard's smallest runs should be merged into one, or 0 if no merge is due. `sizes` has the
    /// number of rows of each run, in ascending order.
    ///
    /// For example, with a ratio of 1 and sizes of 10, 10, 15 and 100, the first three runs are merged: 15 is at most
    /// 10 + 10, but 100 is more than 10 + 10 + 15.
    pub(super) fn due(self, shard: usize, sizes: impl Iterator<Item = usize>) -> usize {
        let divisor = match self {
            Self::Lazy => 20,
            Self::Eager => 8,
        };
        let mut due = 0;
        // The total rows of the runs before the current one.
        let mut smaller = 0_usize;
        for (number, rows) in (1..).zip(sizes) {
            // The ratio is 12 to 27, depending on the shard, over `divisor`. The largest run that qualifies is
            // merged with all smaller ones.
            if number > 1 && rows <= smaller.saturating_mul(12 + shard % 16) / divisor {
                due = number;
            }
            smaller = smaller.saturating_add(rows);
        }
        due
    }
}

/// The state of a bulk load, in which a store inserts many events. Small merges are put off until the load ends, so
/// that each row is rewritten less often.
#[derive(Debug, Default)]
pub(crate) struct BulkLoad {
    is_running: AtomicBool,
    /// The rows flushed since the load began, which set the budget for the merges at its end.
    rows: AtomicUsize,
}

impl BulkLoad {
    pub(super) fn begin(&self) {
        self.rows.store(0, Relaxed);
        self.is_running.store(true, Relaxed);
    }

    /// Ends the bulk load, and returns the number of rows that it has flushed.
    pub(super) fn end(&self) -> usize {
        if self.is_running.swap(false, Relaxed) {
            self.rows.load(Relaxed)
        } else {
            0
        }
    }

    /// Counts the rows of a flush.
    pub(super) fn count(&self, rows: usize) {
        self.rows.fetch_add(rows, Relaxed);
    }

    /// The minimum number of runs that must be due before a flush starts to merge them.
    pub(super) fn least_inputs(&self) -> usize {
        if self.is_running.load(Relaxed) { WIDE } else { 2 }
    }
}
