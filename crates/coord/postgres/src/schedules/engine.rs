//! The engine's internal calls for schedules.
//!
//! To *retract* a schedule is to withdraw one app's declaration of it. To *rewind* schedules is to correct their due
//! times after the clock was set back.
//!
//! `self.run` runs an operation with the database handle, and lets it finish even if the caller drops the future.
//! `ScheduleEngine` documents each method.

use esker_coord_api::{
    BoxFuture, CheckedSchedule, Name, Result,
    internal::{JobExtras, ScheduleEngine},
};

use crate::{PostgresEngine, admin::rewind, schedules};

impl ScheduleEngine for PostgresEngine {
    fn schedule_full(&self, schedule: CheckedSchedule, extras: JobExtras) -> BoxFuture<'_, Result<i64>> {
        self.run(move |database| async move { schedules::set(&database, &schedule, &extras).await })
    }

    fn retract_schedule(&self, name: Name, app: String) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { schedules::retract(&database, &name, &app).await })
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { rewind::rewind_schedules(&database).await })
    }
}
