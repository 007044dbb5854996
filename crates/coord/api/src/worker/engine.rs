//! The calls of an engine for a worker's registration and maintenance.
//!
//! The *registry* lists the live workers for operators.

use crate::{Activity, BoxFuture, Name, NextTime, Result};

/// An entry of the registry is stale if its last renewal is further from the store's time than this, in either direction.
pub const WORKER_TTL_S: i64 = 90;

/// The most items of each kind (done jobs, dead jobs, journal entries) that one call of an engine deletes.
pub const MAX_PRUNED: usize = 1000;

/// The seconds for which results and finished workflows are kept in a queue without `keep_done` (CQ-17).
pub const DEFAULT_KEEP_DONE_S: i64 = 86_400;
/// The seconds from one complete application of the retention to the next.
const PRUNE_INTERVAL_S: i64 = 60;

/// The part of an [`Engine`](crate::Engine) for a worker's registration and maintenance.
pub trait WorkerEngine: Send + Sync {
    /// Adds a worker to the registry or renews its entry, and deletes the entries that are stale (CI-12). `description`
    /// is a `LiveWorker` as JSON.
    fn register_worker(&self, id: i64, description: String) -> BoxFuture<'_, Result<()>>;

    /// Deletes a worker's entry.
    fn unregister_worker(&self, id: i64) -> BoxFuture<'_, Result<()>>;

    /// Returns the description and the start time of each worker whose entry is not stale.
    fn registered_workers(&self) -> BoxFuture<'_, Result<Vec<(String, i64)>>>;

    /// Adds to the queue's statistics for the current minute, which the dashboard's charts show.
    fn add_activity(&self, queue: Name, activity: Activity) -> BoxFuture<'_, Result<()>>;

    /// Deletes a limited number of the done jobs, dead jobs and journal entries that are past each queue's retention
    /// (CQ-17). Returns, for each queue, when to call this again. It writes nothing if there is nothing to delete.
    fn prune_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<NextTime>>>;
}

/// Returns when to prune again. `pruned` is the largest number of items of one kind that the last call has deleted. If
/// that call has reached its limit, more may be left, so the next one is due at once.
pub fn next_pruning(pruned: usize, now: i64) -> NextTime {
    let pause = if pruned < MAX_PRUNED { PRUNE_INTERVAL_S } else { 0 };
    NextTime::new(now.saturating_add(pause), now)
}
