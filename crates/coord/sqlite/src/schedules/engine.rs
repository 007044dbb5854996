//! The engine's internal calls for schedules.
//!
//! `write_at` runs a closure in the next commit, and passes it the current time. `ScheduleEngine` documents each
//! method.

use esker_coord_api::{
    BoxFuture, CheckedSchedule, Name, Result,
    internal::{JobExtras, ScheduleEngine},
};

use crate::{SqliteEngine, admin::rewind, schedules};

impl ScheduleEngine for SqliteEngine {
    fn schedule_full(&self, schedule: CheckedSchedule, extras: JobExtras) -> BoxFuture<'_, Result<i64>> {
        self.write_at(move |tx, now| schedules::schedule(tx, &schedule, &extras, now))
    }

    fn retract_schedule(&self, name: Name, app: String) -> BoxFuture<'_, Result<bool>> {
        // The app no longer declares the schedule, which is removed unless another app does.
        self.write_at(move |tx, _| schedules::retract(tx, &name, &app))
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        // Corrects the schedules that lie too far ahead, because the clock was set back.
        self.write_at(|tx, now| rewind::rewind_schedules(tx.connection(), now))
    }
}
