//! The counters of a handle.

use esker_db_api::Counter;

/// The counters of a handle since its open, and the lengths of its queues now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Committed transactions: group commits and held transactions.
    pub commits: u64,
    /// Flushes of the log to the disk. Several commits can share one.
    pub flushes: u64,
    /// Transactions that were rolled back as a whole: by a failed commit, by SQLite, or as held transactions.
    pub rollbacks: u64,
    /// Writes that were run, including the calls of held transactions.
    pub writes: u64,
    /// Writes that were undone because they returned an error or panicked.
    pub writes_undone: u64,
    /// Checkpoints that restarted or emptied the write-ahead log.
    pub checkpoints: u64,
    /// Checkpoints that could not restart the log because of a reader.
    pub checkpoints_held_up: u64,
    /// The size of the write-ahead log after the last commit, in pages of 4 KiB.
    pub wal_pages: u64,
    /// Reads that were run.
    pub reads: u64,
    /// Reads that took longer than their time budget.
    pub reads_over_budget: u64,
    /// Reads that were not run, because their caller had stopped waiting.
    pub reads_skipped: u64,
    /// Checks of the watcher for commits of other processes.
    pub watcher_checks: u64,
    /// Checks that found a commit, so that the watcher read the wakes.
    pub watcher_reads: u64,
    /// Writes in the queue now.
    pub writes_waiting: usize,
    /// Reads in the queue now.
    pub reads_waiting: usize,
}

/// The live counters behind `Stats`, which documents each of them.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) commits: Counter,
    pub(crate) flushes: Counter,
    pub(crate) rollbacks: Counter,
    pub(crate) writes: Counter,
    pub(crate) writes_undone: Counter,
    pub(crate) checkpoints: Counter,
    pub(crate) checkpoints_held_up: Counter,
    pub(crate) wal_pages: Counter,
    pub(crate) reads: Counter,
    pub(crate) reads_over_budget: Counter,
    pub(crate) reads_skipped: Counter,
    pub(crate) watcher_checks: Counter,
    pub(crate) watcher_reads: Counter,
}

impl Counters {
    pub(crate) fn stats(&self, writes_waiting: usize, reads_waiting: usize) -> Stats {
        Stats {
            commits: self.commits.get(),
            flushes: self.flushes.get(),
            rollbacks: self.rollbacks.get(),
            writes: self.writes.get(),
            writes_undone: self.writes_undone.get(),
            checkpoints: self.checkpoints.get(),
            checkpoints_held_up: self.checkpoints_held_up.get(),
            wal_pages: self.wal_pages.get(),
            reads: self.reads.get(),
            reads_over_budget: self.reads_over_budget.get(),
            reads_skipped: self.reads_skipped.get(),
            watcher_checks: self.watcher_checks.get(),
            watcher_reads: self.watcher_reads.get(),
            writes_waiting,
            reads_waiting,
        }
    }
}
