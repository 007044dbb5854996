//! The engine's calls for schedules.

use esker_coord_api::{
    BoxFuture, CheckedSchedule, Firing, Name, Result, ScheduleEngine, ScheduleQuery, StoredSchedule,
};

use super::firing;
use crate::{PostgresEngine, admin::rewind, schedules};

impl ScheduleEngine for PostgresEngine {
    fn schedules(&self, query: ScheduleQuery) -> BoxFuture<'_, Result<Vec<StoredSchedule>>> {
        self.run(move |database| async move { schedules::list(&database, &query).await })
    }

    fn now(&self) -> BoxFuture<'_, Result<i64>> {
        self.run(move |database| async move { schedules::now(&database).await })
    }

    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { schedules::pause(&database, &name, paused).await })
    }

    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { schedules::remove(&database, &name).await })
    }

    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        self.run(move |database| async move { firing::fire(&database, &lock, fence).await })
    }

    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        self.run(move |database| async move { schedules::set(&database, &schedule).await })
    }

    fn retract_schedule(
        &self,
        name: Name,
        app: String,
        declaration: Option<i64>,
    ) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { schedules::retract(&database, &name, &app, declaration).await })
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { rewind::rewind_schedules(&database).await })
    }
}
