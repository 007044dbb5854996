//! The internal calls of an engine for a worker's registration and maintenance.

use crate::{BoxFuture, Name, NextTime, Result, admin::details::Activity};

/// The part of a [`FullEngine`](crate::internal::FullEngine) for a worker's registration and maintenance.
pub trait WorkerEngine: Send + Sync {
    /// Adds a worker to the registry or renews its entry, and deletes the entries that are stale (CI-12).
    fn register_worker(&self, id: i64, description: String) -> BoxFuture<'_, Result<()>>;

    /// Deletes a worker's entry.
    fn unregister_worker(&self, id: i64) -> BoxFuture<'_, Result<()>>;

    /// Returns the description and the start time of each worker whose entry is not stale.
    fn registered_workers(&self) -> BoxFuture<'_, Result<Vec<(String, i64)>>>;

    /// Adds to the queue's activity in this minute.
    fn add_activity(&self, queue: Name, activity: Activity) -> BoxFuture<'_, Result<()>>;

    /// Deletes some of what each queue's settings no longer keep, and returns when to call this again for it (CQ-17).
    /// It writes nothing if there is nothing to delete.
    fn prune_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<NextTime>>>;
}
