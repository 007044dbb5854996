//! The internal calls of an engine for schedules.
//!
//! An *engine* implements the store on one kind of database. A schedule enqueues a job at each of its due times, or
//! *boundaries*. Its *owners* are the apps whose code declares it.

use crate::{BoxFuture, CheckedSchedule, Name, Result, queues::extras::JobExtras};

/// The part of a [`FullEngine`](crate::internal::FullEngine) for schedules.
pub trait ScheduleEngine: Send + Sync {
    /// Like [`schedule`](crate::Engine::schedule), and also stores `extras`. Returns the next boundary in unix seconds.
    fn schedule_full(&self, schedule: CheckedSchedule, extras: JobExtras) -> BoxFuture<'_, Result<i64>>;

    /// Removes an app from the owners of a schedule. If it was the only one, removes the schedule and returns `true`.
    fn retract_schedule(&self, name: Name, app: String) -> BoxFuture<'_, Result<bool>>;

    /// Repairs the schedules after the clock was set back: each one that is more than a day too far ahead moves to its
    /// next boundary from now (CX-14).
    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>>;
}
