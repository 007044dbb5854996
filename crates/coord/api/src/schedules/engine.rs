//! The internal calls of an engine for schedules.

use crate::{BoxFuture, CheckedSchedule, Name, Result, queues::extras::JobExtras};

/// The part of a [`FullEngine`](crate::internal::FullEngine) for schedules.
pub trait ScheduleEngine: Send + Sync {
    /// Like [`schedule`](crate::Engine::schedule), with all options.
    fn schedule_full(&self, schedule: CheckedSchedule, extras: JobExtras) -> BoxFuture<'_, Result<i64>>;

    /// Removes an app from the owners of a schedule. If it was the only one, removes the schedule and returns `true`.
    fn retract_schedule(&self, name: Name, app: String) -> BoxFuture<'_, Result<bool>>;

    /// Gives the schedules that have fired in the future their next boundary from now (CX-14).
    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>>;
}
