//! The engine's internal calls for schedules.
//!
//! To *retract* a schedule is to withdraw one app's declaration of it. To *rewind* schedules is to correct their due
//! times after the clock was set back.
//!
//! `self.view` and `self.write` run a closure atomically on the store's state, with the current time in unix seconds.
//! The third argument of a `write` closure collects the channels whose listeners are woken afterwards.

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
