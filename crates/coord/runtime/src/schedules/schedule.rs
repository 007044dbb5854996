//! The handle of a schedule, and the call that stores one (CD-01, CD-03).

use crate::{CheckedSchedule, Error, Name, NewJob, Queue, QueueOptions, Result, Store};

/// A handle to a schedule, returned by [`Store::schedule`]. Dropping it has no effect on the schedule.
#[derive(Clone)]
pub struct Schedule {
    store: Store,
    name: Name,
    next: i64,
}

impl Schedule {
    pub(crate) fn new(store: Store, name: Name, next: i64) -> Self {
        Self { store, name, next }
    }

    /// The schedule's name.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Returns the next boundary in unix seconds, as of the call that created this handle. Adding an unchanged
    /// schedule again keeps its next boundary (CD-03).
    pub fn next_at(&self) -> i64 {
        self.next
    }

    /// Removes the schedule and returns whether it existed, like [`Store::unschedule`].
    pub async fn remove(&self) -> Result<bool> {
        self.store.unschedule(self.name()).await
    }
}

impl Queue {
    /// Creates or updates the named schedule, which enqueues jobs in this queue with the queue's options. See
    /// [`Store::schedule`].
    pub async fn schedule(&self, name: &str, spec: &str, job: impl Into<NewJob>) -> Result<Schedule> {
        self.store_schedule(self.check_schedule(name, spec, job.into())?)
            .await
    }

    pub(crate) fn check_schedule(&self, name: &str, spec: &str, job: NewJob) -> Result<CheckedSchedule> {
        CheckedSchedule::new(name, spec, self.name.clone(), self.options(), job)
    }

    pub(crate) async fn store_schedule(&self, schedule: CheckedSchedule) -> Result<Schedule> {
        Store::on(self.engine.clone()).store_schedule(schedule).await
    }
}

impl Store {
    pub(crate) async fn store_schedule(&self, schedule: CheckedSchedule) -> Result<Schedule> {
        let name = schedule.name.clone();
        let next = self.engine.schedule(schedule).await?;
        let next = next.ok_or_else(|| taken_name(name.as_str()))?;
        Ok(Schedule::new(self.clone(), name, next))
    }
}

/// The error for a name that another queue's schedule has (CD-09).
pub(crate) fn taken_name(name: &str) -> Error {
    let reason =
        format!("another task has a schedule with the name {name:?}; choose another, or remove that one");
    Error::option("the schedule's name", reason)
}

/// Validates a task's run-time schedule. It stores only the job's own options, so that the task's present ones fill in the
/// rest at each boundary (CD-12).
pub(crate) fn task_schedule(queue: &Queue, name: &str, spec: &str, job: NewJob) -> Result<CheckedSchedule> {
    let queue = queue.name.clone();
    let omitted = QueueOptions::default_of(&queue);
    Ok(CheckedSchedule {
        may_change_queue: false,
        ..CheckedSchedule::new(name, spec, queue, omitted, job)?
    })
}

/// Like [`Queue::schedule`], but fails if the name is that of another queue's schedule (CD-09).
pub async fn schedule_task(queue: &Queue, name: &str, spec: &str, job: NewJob) -> Result<Schedule> {
    queue.store_schedule(task_schedule(queue, name, spec, job)?).await
}

/// Returns what [`schedule_task`] would store, for a program that passes it to `store_schedule` in SQL (CD-10).
pub async fn prepare_task_schedule(queue: &Queue, name: &str, spec: &str, job: NewJob) -> Result<String> {
    let schedule = task_schedule(queue, name, spec, job)?;
    Ok(schedule.to_json(queue.engine.now().await?))
}
