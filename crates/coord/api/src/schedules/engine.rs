//! The calls of an engine for schedules.

use crate::{BoxFuture, CheckedSchedule, Name, NextTime, Result, ScheduleQuery, StoredSchedule};

/// The part of an [`Engine`](crate::Engine) for schedules.
pub trait ScheduleEngine: Send + Sync {
    /// Returns a page of schedules, ordered by name, within a [`Budget`](crate::Budget) (CD-11).
    fn schedules(&self, query: ScheduleQuery) -> BoxFuture<'_, Result<Vec<StoredSchedule>>>;

    /// Returns the time of the store's clock, from which a new schedule's first boundary counts.
    fn now(&self) -> BoxFuture<'_, Result<i64>>;

    /// Removes a schedule and returns whether it existed. Wakes
    /// [`channels::schedules`](crate::wakes::channels::schedules).
    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>>;

    /// Enqueues a job for each boundary that has passed and advances the schedules, in one transaction (CD-03). Does
    /// nothing unless this lock is still held under this fence.
    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>>;

    /// Pauses or resumes a schedule, and returns whether it exists (CD-04). Wakes [`channels::schedules`](crate::wakes::channels::schedules).
    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>>;

    /// Adds or changes a schedule (CD-01, CD-03), and returns its next boundary. Wakes
    /// [`channels::schedules`](crate::wakes::channels::schedules).
    /// Returns `None` and changes nothing if it would have to change the queue, and [may not](CheckedSchedule::may_change_queue).
    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>>;

    /// [Retracts](crate::ScheduleOptions::retract) an owner of a schedule. If it was the only one, removes the schedule and returns `true`.
    fn retract_schedule(
        &self,
        name: Name,
        app: String,
        declaration: Option<i64>,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Repairs the schedules after the clock was set back: each one that is more than a day too far ahead moves to its
    /// next boundary from now (CX-14).
    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>>;
}

/// The result of firing the schedules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Firing {
    /// The lock is no longer held. Nothing was done.
    LockLost,
    /// A job was enqueued for each boundary that had passed.
    Fired {
        /// The number of jobs.
        jobs: u64,
        /// The earliest next boundary of all schedules, except those in `unknown`.
        next: Option<NextTime>,
        /// Schedules that are due but did not fire, because this host cannot parse their specifications. For
        /// example, it may not know their time zones (CJ-13).
        unknown: Vec<String>,
    },
}
