//! Decides which segments are merged, and when (STORE-K09).
//!
//! Compaction is size-tiered. Each flush adds a segment to its shard. More segments make queries slower, and more
//! merges make writes slower.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// A bulk load merges at least this many segments at once.
const BULK_LOAD_INPUTS: usize = 16;

/// How soon a segment is merged with the smaller ones. The ratio differs between shards, so that their large
/// merges do not all come at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CompactionStrategy {
    /// Merges a segment that has at most 0.6 to 1.4 times the rows of all smaller ones. This rewrites less, so it
    /// suits writes that a caller waits for.
    Lazy,
    /// Merges a segment that has at most 1.5 to 3.4 times the rows of all smaller ones. This leaves fewer segments to
    /// read, so it suits sweeps.
    Eager,
}

impl CompactionStrategy {
    /// Returns how many of a shard's smallest segments should be merged into one, or 0 if no merge is due. `sizes` has
    /// the number of rows of each segment, in ascending order.
    ///
    /// For example, with a ratio of 1 and sizes of 10, 10, 15 and 100, the first three segments are merged: 15 is at
    /// most 10 + 10, but 100 is more than 10 + 10 + 15.
    pub(super) fn due(self, shard: usize, sizes: impl Iterator<Item = usize>) -> usize {
        let divisor = match self {
            Self::Lazy => 20,
            Self::Eager => 8,
        };
        let mut due = 0;
        // The total rows of the segments before the current one.
        let mut smaller = 0_usize;
        for (number, rows) in (1..).zip(sizes) {
            // The ratio is 12 to 27, depending on the shard, over `divisor`. The largest segment that qualifies is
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

    /// The minimum number of segments that must be due before a flush starts to merge them.
    pub(super) fn least_inputs(&self) -> usize {
        if self.is_running.load(Relaxed) {
            BULK_LOAD_INPUTS
        } else {
            2
        }
    }
}
