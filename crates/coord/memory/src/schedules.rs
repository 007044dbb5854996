//! Schedules, and the next boundary of each.

mod engine;

use std::collections::BTreeMap;

use esker_coord_api::{
    Budget, CheckedSchedule, MAX_FIRED, Name, ScheduleQuery, StoredSchedule, rewind_schedule,
};

use crate::queues::Jobs;

/// The schedules by name.
#[derive(Clone, Default)]
pub(crate) struct Schedules(BTreeMap<Name, Scheduled>);

#[derive(Clone)]
pub(crate) struct Scheduled {
    pub(crate) schedule: CheckedSchedule,
    /// The first boundary that has not fired.
    pub(crate) next: i64,
    pub(crate) is_paused: bool,
}

impl Scheduled {
    pub(crate) fn is_declared(&self) -> bool {
        !self.schedule.options.declared_by.is_empty()
    }
}

impl Schedules {
    pub(crate) fn list(&self, query: &ScheduleQuery) -> Vec<StoredSchedule> {
        let selected = self.0.values().filter(|one| {
            let name = one.schedule.name.as_str();
            name > query.after.as_str()
                && name.starts_with(&query.prefix)
                && query
                    .queue
                    .as_ref()
                    .is_none_or(|queue| one.schedule.queue == *queue)
                && query.is_paused.is_none_or(|is_paused| one.is_paused == is_paused)
                && !(query.is_run_time_only && one.is_declared())
        });
        let stored = selected.map(|one| StoredSchedule {
            name: one.schedule.name.to_string(),
            spec: one.schedule.spec.to_string(),
            queue: one.schedule.queue.to_string(),
            payload: one.schedule.job.payload.clone(),
            next_at: one.next,
            is_paused: one.is_paused,
            latest_only: one.schedule.options.latest_only,
            is_declared: one.is_declared(),
        });
        Budget::new(query.limit)
            .take(stored, |one| one.payload.as_bytes().len())
            .collect()
    }

    /// Adds or changes a schedule, and returns its next boundary. It keeps that boundary unless the schedule's timing
    /// (`spec`) changes.
    pub(crate) fn set(&mut self, schedule: CheckedSchedule, now: i64) -> Option<i64> {
        let next = match self.0.get(&schedule.name) {
            Some(known) if known.schedule.queue != schedule.queue && !schedule.may_change_queue => {
                return None;
            }
            Some(known) if known.schedule.spec == schedule.spec => known.next,
            _ => schedule.spec.first(now),
        };
        let is_paused = self.0.get(&schedule.name).is_some_and(|known| known.is_paused);
        self.0.insert(
            schedule.name.clone(),
            Scheduled {
                schedule,
                next,
                is_paused,
            },
        );
        Some(next)
    }

    /// Pauses or resumes a schedule, and returns whether it exists.
    pub(crate) fn pause(&mut self, name: &Name, paused: bool, now: i64) -> bool {
        let Some(known) = self.0.get_mut(name) else {
            return false;
        };
        // A resumed schedule skips the boundaries that passed while it was paused.
        if known.is_paused && !paused {
            known.next = known.schedule.spec.catch_up(known.next, now).next;
        }
        known.is_paused = paused;
        true
    }

    /// Moves back each boundary that is impossibly far ahead because the clock was set back (CX-14).
    pub(crate) fn rewind(&mut self, now: i64) {
        for Scheduled { schedule, next, .. } in self.0.values_mut() {
            *next = rewind_schedule(&schedule.spec, *next, now).unwrap_or(*next);
        }
    }

    pub(crate) fn remove(&mut self, name: &Name) -> bool {
        self.0.remove(name).is_some()
    }

    /// Removes an app from those that have declared a schedule. If it was the last, removes the schedule and returns
    /// `true`.
    pub(crate) fn retract(&mut self, name: &Name, app: &str, declaration: Option<i64>) -> bool {
        let options = self.0.get_mut(name).map(|known| &mut known.schedule.options);
        options.is_some_and(|options| options.retract(app, declaration) && options.declared_by.is_empty())
            && self.remove(name)
    }

    /// Enqueues a job for each boundary that fires, and returns the queue of each job. The schedules that have waited
    /// longest come first. Those beyond the budget of one call fire in a later call.
    pub(crate) fn fire(&mut self, jobs: &mut Jobs, now: i64) -> Vec<Name> {
        let mut due: Vec<&mut Scheduled> = self
            .0
            .values_mut()
            .filter(|one| one.next <= now && !one.is_paused)
            .collect();
        due.sort_by_key(|one| one.next);

        let mut fired = Vec::new();
        let mut budget = Budget::new(MAX_FIRED);
        for Scheduled { schedule, next, .. } in due {
            if !budget.is_left() {
                break;
            }

            let caught_up = schedule.fire(*next, now, &mut budget);
            for boundary in caught_up.fire {
                jobs.enqueue(&schedule.queue, schedule.job_at(boundary), now);
                fired.push(schedule.queue.clone());
            }
            *next = caught_up.next;
        }
        fired
    }

    /// The earliest next boundary of all schedules.
    pub(crate) fn next(&self) -> Option<i64> {
        self.0
            .values()
            .filter(|one| !one.is_paused)
            .map(|one| one.next)
            .min()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Scheduled> {
        self.0.values()
    }
}
