//! The engine as the store sees it: the released calls, and the internal ones of each subject.
//!
//! An *engine* is a storage backend. Its *released* calls are those of the public trait `Engine`, which stays
//! compatible. The internal calls may change, and have one trait for each subject, such as queues or locks.

use std::ops::Deref;

use crate::{
    Engine, Name, NextTime, Result,
    admin::{
        details::{ACTIVITY_MINUTES, Activity},
        engine::AdminEngine,
    },
    locks::engine::LockEngine,
    queues::engine::QueueEngine,
    schedules::engine::ScheduleEngine,
    streams::engine::StreamEngine,
    wakes::engine::WakeEngine,
    worker::engine::WorkerEngine,
    workflows::engine::WorkflowEngine,
};

/// An engine with all internal calls. They have no defaults, so an engine that lacks one does not compile.
///
/// An application's own [`Engine`] gets them from `fallback.rs`.
pub trait FullEngine:
    WakeEngine
    + StreamEngine
    + QueueEngine
    + LockEngine
    + ScheduleEngine
    + WorkerEngine
    + WorkflowEngine
    + AdminEngine
    + 'static
{
    /// Returns the same engine with its released calls.
    fn released(&self) -> &dyn Engine;
}

/// Makes the released calls available beside the internal ones. If `Engine` were a supertrait instead, the adapter in
/// `fallback.rs` would have to forward each of its methods.
impl Deref for dyn FullEngine {
    type Target = dyn Engine;

    fn deref(&self) -> &dyn Engine {
        self.released()
    }
}

impl dyn FullEngine {
    /// Deletes one batch of the data that a queue's retention settings no longer keep. Returns when to call this again.
    pub async fn prune(&self, queue: Name) -> Result<NextTime> {
        Ok(self.prune_queues(vec![queue]).await?[0])
    }

    /// Returns what a queue's workers have done in each active minute of the last day, oldest first. A minute is given
    /// as its distance from the current one.
    pub async fn activity(&self, queue: Name) -> Result<Vec<(i64, Activity)>> {
        let found = self.recent_activity(vec![queue], ACTIVITY_MINUTES).await?;
        Ok(found.into_values().next().unwrap_or_default())
    }
}
