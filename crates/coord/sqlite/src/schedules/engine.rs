//! The engine's internal calls for schedules.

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
        self.write_at(move |tx, _| schedules::retract(tx, &name, &app))
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        self.write_at(|tx, now| rewind::rewind_schedules(tx.connection(), now))
    }
}
