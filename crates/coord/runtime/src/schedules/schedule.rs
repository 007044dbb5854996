//! The handle of a schedule, and the call that stores one (CD-01, CD-03).

use std::collections::BTreeSet;

use crate::{CheckedSchedule, Name, NewJob, Queue, Result, Store};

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
        self.schedule_for(BTreeSet::new(), name, spec, job.into()).await
    }

    /// Like [`schedule`](Self::schedule), and records the names of the apps whose code declares the schedule, as its
    /// owners (CD-06).
    pub(crate) async fn schedule_for(
        &self,
        apps: BTreeSet<String>,
        name: &str,
        spec: &str,
        job: NewJob,
    ) -> Result<Schedule> {
        let schedule = CheckedSchedule::new(name, spec, self.name.clone(), self.options(), job, apps)?;
        let name = schedule.name.clone();
        let next = self.engine.schedule(schedule).await?;
        Ok(Schedule::new(Store::on(self.engine.clone()), name, next))
    }
}
