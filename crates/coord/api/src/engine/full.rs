//! The engine as the store sees it: the released calls, and the internal ones of each subject.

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

/// Makes the released calls available beside the internal ones. Unlike a supertrait, this leaves the fallback
/// nothing to forward.
impl Deref for dyn FullEngine {
    type Target = dyn Engine;

    fn deref(&self) -> &dyn Engine {
        self.released()
    }
}

impl dyn FullEngine {
    /// Like [`prune_queues`](WorkerEngine::prune_queues), for one queue.
    pub async fn prune(&self, queue: Name) -> Result<NextTime> {
        Ok(self.prune_queues(vec![queue]).await?[0])
    }

    /// Returns the minutes of the last day in which a queue was active, each as its distance from the current one.
    pub async fn activity(&self, queue: Name) -> Result<Vec<(i64, Activity)>> {
        let found = self.recent_activity(vec![queue], ACTIVITY_MINUTES).await?;
        Ok(found.into_values().next().unwrap_or_default())
    }
}
