//! The engine's calls for schedules.

use esker_coord_api::{
    BoxFuture, CheckedSchedule, Firing, Name, Result, ScheduleEngine, ScheduleQuery, StoredSchedule,
};

use crate::{SqliteEngine, admin::rewind, schedules};

impl ScheduleEngine for SqliteEngine {
    fn schedules(&self, query: ScheduleQuery) -> BoxFuture<'_, Result<Vec<StoredSchedule>>> {
        self.read_at(move |snapshot, _| schedules::list(snapshot.connection(), &query))
    }

    fn now(&self) -> BoxFuture<'_, Result<i64>> {
        self.read_at(|_, now| Ok(now))
    }

    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| schedules::pause(tx, &name, paused, now))
    }

    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, _| schedules::unschedule(tx, &name))
    }

    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        self.write_at(move |tx, now| schedules::fire(tx, &lock, fence, now))
    }

    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        self.write_at(move |tx, now| schedules::schedule(tx, &schedule, now))
    }

    fn retract_schedule(
        &self,
        name: Name,
        app: String,
        declaration: Option<i64>,
    ) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, _| schedules::retract(tx, &name, &app, declaration))
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        self.write_at(|tx, now| rewind::rewind_schedules(tx.connection(), now))
    }
}
