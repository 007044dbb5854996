//! The interface of an engine. The handles check names, options and payloads before they call it.
//!
//! Each subject has a trait in the `engine.rs` of its folder. None has a default, so an engine or a wrapper that lacks a call does
//! not compile. Times and durations of type `i64` are in seconds.

use std::{any::Any, time::Duration};

use crate::{
    BoxFuture, Name, Result,
    admin::{
        activity::{ACTIVITY_MINUTES, Activity},
        engine::AdminEngine,
        slices::SliceEngine,
    },
    locks::engine::LockEngine,
    queues::engine::QueueEngine,
    schedules::engine::ScheduleEngine,
    streams::engine::StreamEngine,
    transactions::engine::TransactionEngine,
    wakes::engine::WakeEngine,
    worker::engine::WorkerEngine,
    workflows::engine::WorkflowEngine,
};

/// A coordination store on one kind of database. Applications use it through a `Store`.
///
/// Each operation is atomic, is durable when it resolves (CX-08), reads the clock once (CX-04), and continues if
/// its future is dropped (CX-10). An error's [`outcome`](crate::Error::outcome) says whether the work was rolled
/// back.
///
/// The trait is sealed: `esker-coord` does not export its supertraits.
pub trait Engine:
    WakeEngine
    + StreamEngine
    + QueueEngine
    + LockEngine
    + ScheduleEngine
    + WorkerEngine
    + WorkflowEngine
    + TransactionEngine
    + AdminEngine
    + SliceEngine
    + Any
{
    /// The engine's name, as in URLs: `sqlite`, `postgres` or `memory`.
    fn kind(&self) -> &'static str;

    /// Returns the engine's named counters, accumulated since it was opened.
    fn counters(&self) -> Vec<(&'static str, u64)>;

    /// Returns the secret with this name. If there is none, it stores `new` and returns that, so all processes agree on
    /// one value, such as a signing key (CX-11).
    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>>;

    /// Resolves when the store's clock reaches this time.
    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()>;

    /// Returns `true` if all later calls will fail, because the store was closed or its database is gone.
    fn is_closed(&self) -> bool;

    /// Closes the store. Work that was already submitted completes and returns its result, receivers end, and later
    /// calls return [`Closed`](crate::Error::Closed).
    fn close(&self) -> BoxFuture<'_, ()>;
}

impl dyn Engine {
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

/// A future time, as reported by an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextTime {
    /// The time, in unix seconds of the store's clock.
    pub at: i64,
    /// How far away that time was when the engine responded. Needed when the store's clock is on another host.
    pub wait: Duration,
}

impl NextTime {
    /// Creates a time from a local clock that currently reads `now`.
    pub fn new(at: i64, now: i64) -> Self {
        let wait = u64::try_from(at.saturating_sub(now)).unwrap_or(0);
        Self {
            at,
            wait: Duration::from_secs(wait),
        }
    }
}
