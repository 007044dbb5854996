//! The engine's internal calls for schedules.

use esker_coord_api::{
    BoxFuture, CheckedSchedule, Name, Result, channels,
    internal::{JobExtras, ScheduleEngine},
};

use crate::MemoryEngine;

impl ScheduleEngine for MemoryEngine {
    fn schedule_full(&self, schedule: CheckedSchedule, extras: JobExtras) -> BoxFuture<'_, Result<i64>> {
        self.write(|state, now, wakes| {
            wakes.push(channels::schedules());
            state.schedules.set(schedule, extras, now)
        })
    }

    fn retract_schedule(&self, name: Name, app: String) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, wakes| {
            let removed = state.schedules.retract(&name, &app);
            wakes.extend(removed.then(channels::schedules));
            removed
        })
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.schedules.rewind(now))
    }
}
