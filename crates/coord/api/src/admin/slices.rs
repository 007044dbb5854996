//! What an engine provides for operations in slices.
//!
//! The caller selects the jobs or events, reads their sizes to decide how many fit into a slice, and then has the engine
//! change one slice at a time. Other writers can run between two slices.

use std::ops::RangeInclusive;

use crate::{BoxFuture, Name, Result};

/// What a bulk operation does to each of its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BulkAction {
    /// Makes a dead job pending (CI-02).
    Redrive,
    /// Deletes a dead job (CI-02).
    Purge,
    /// Marks an expired job as dead, or deletes a dead one whose retention is over (CQ-06).
    Sweep,
}

/// The size of a job or an event.
#[derive(Debug, Clone, Copy)]
pub struct ItemSize {
    /// The job's id, or the event's offset.
    pub key: i64,
    /// The number of rows to change: a job's saved steps and child jobs, or 1 for an event. An engine may add rows for
    /// other costs.
    pub rows: u64,
    /// The bytes of its payload, its error, and the results of its steps and children.
    pub bytes: u64,
}

/// The jobs of one transaction.
#[derive(Debug, Clone)]
pub struct JobSlice {
    /// Their queue.
    pub queue: Name,
    /// What happens to them.
    pub action: BulkAction,
    /// Their ids, in ascending order.
    pub ids: Vec<i64>,
    /// The time of the selection. All redriven jobs get it as their start, which keeps them in order.
    pub selected_at: i64,
}

/// What a [`JobSlice`] has done.
#[derive(Debug, Clone, Copy, Default)]
pub struct SliceCounts {
    /// The jobs that were redriven, purged, or marked as dead.
    pub changed: u64,
    /// The jobs that a redrive has left dead, because other jobs hold their unique keys.
    pub blocked: u64,
}

/// The storage behind a `BulkOperation`.
pub trait SliceEngine: Send + Sync {
    /// True if a write makes all other writers wait, so that they need pauses.
    fn has_single_writer(&self) -> bool;

    /// Returns the ids of the jobs that qualify in one snapshot, and its time. The ids may have any order,
    /// and duplicates.
    fn select_jobs(&self, queue: Name, action: BulkAction) -> BoxFuture<'_, Result<(Vec<i64>, i64)>>;

    /// Returns a size for each of these ascending ids, in their order, even if the job is gone.
    fn job_sizes(&self, action: BulkAction, ids: Vec<i64>) -> BoxFuture<'_, Result<Vec<ItemSize>>>;

    /// Applies the action to those jobs of the slice that still qualify, in one transaction.
    fn change_jobs(&self, slice: JobSlice) -> BoxFuture<'_, Result<SliceCounts>>;

    /// Returns the sizes of a stream's first `limit` events after the offset `after`, up to and including the offset
    /// `horizon`.
    fn event_sizes(
        &self,
        stream: Name,
        after: i64,
        horizon: i64,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ItemSize>>>;

    /// Deletes these events, which are the stream's oldest, and returns their number.
    fn trim_slice(&self, stream: Name, offsets: RangeInclusive<i64>) -> BoxFuture<'_, Result<u64>>;

    /// Like [`trim_slice`](Self::trim_slice), but keeps the events after the lowest offset of the stream's
    /// consumers, which is 0 if it has none (CS-17). Returns the number of deleted events, and that offset.
    fn trim_consumed_slice(
        &self,
        stream: Name,
        offsets: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<(u64, i64)>>;
}
