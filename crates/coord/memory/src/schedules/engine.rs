//! The engine's calls for schedules.

use esker_coord_api::{
    BoxFuture, CheckedSchedule, Firing, Name, NextTime, Result, ScheduleEngine, ScheduleQuery,
    StoredSchedule, channels,
};

use crate::MemoryEngine;

impl ScheduleEngine for MemoryEngine {
    fn schedules(&self, query: ScheduleQuery) -> BoxFuture<'_, Result<Vec<StoredSchedule>>> {
        self.view(|state, _| state.schedules.list(&query))
    }

    fn now(&self) -> BoxFuture<'_, Result<i64>> {
        self.view(|_, now| now)
    }

    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| {
            wakes.push(channels::schedules());
            state.schedules.pause(&name, paused, now)
        })
    }

    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, wakes| {
            let removed = state.schedules.remove(&name);
            wakes.extend(removed.then(channels::schedules));
            removed
        })
    }

    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        self.write(|state, now, wakes| {
            if !state.locks.is_held(&lock, fence, now) {
                return Firing::LockLost;
            }
            let fired = state.schedules.fire(&mut state.jobs, now);
            wakes.extend(fired.iter().map(channels::queue));
            Firing::Fired {
                jobs: fired.len() as u64,
                next: state.schedules.next().map(|at| NextTime::new(at, now)),
                unknown: Vec::new(),
            }
        })
    }

    fn schedule(&self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        self.write(|state, now, wakes| {
            wakes.push(channels::schedules());
            state.schedules.set(schedule, now)
        })
    }

    fn retract_schedule(
        &self,
        name: Name,
        app: String,
        declaration: Option<i64>,
    ) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, wakes| {
            let removed = state.schedules.retract(&name, &app, declaration);
            wakes.extend(removed.then(channels::schedules));
            removed
        })
    }

    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.schedules.rewind(now))
    }
}
