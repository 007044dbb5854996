//! The requests with which an app adds and reads its run-time schedules (CD-08, WORK-73, WORK-74).

use esker_coord_runtime::{
    JobOptions, NewJob, Queue, ScheduleQuery, Store, StoredSchedule, all_schedules, prepare_task_schedule,
    schedule_task,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    managing::{checked_limit, task_name},
    messages::{Json, text_of},
};

/// The requests `schedule` and `prepare_schedule`. Unlike a schedule that an app declares in its code, this one
/// belongs to no app, so it is never removed as undeclared.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSchedule {
    name: String,
    /// An interval or a cron expression.
    spec: String,
    queue: String,
    payload: Json,
    #[serde(default)]
    options: Box<JobOptions>,
    /// If several firings were missed, only the latest enqueues a job.
    #[serde(default)]
    latest_only: bool,
}

impl NewSchedule {
    /// Stores the schedule, and returns the time at which it fires next.
    pub(super) async fn store(&self, store: &Store) -> anyhow::Result<i64> {
        let (queue, job) = self.queue_and_job(store)?;
        let schedule = schedule_task(&queue, &self.name, &self.spec, job).await?;
        Ok(schedule.next_at())
    }

    /// Validates the schedule, and returns the texts with which SQL stores it.
    pub(super) async fn prepare(&self, store: &Store) -> anyhow::Result<Value> {
        let (queue, job) = self.queue_and_job(store)?;
        let schedule = prepare_task_schedule(&queue, &self.name, &self.spec, job).await?;
        Ok(json!({ "schedule": schedule, "payload_json": self.payload.get() }))
    }

    fn queue_and_job(&self, store: &Store) -> anyhow::Result<(Queue, NewJob)> {
        let mut job = self.options.job(self.payload.get().to_owned())?;
        if self.latest_only {
            job = job.latest_only();
        }
        Ok((store.inspected_queue(&self.queue)?, job))
    }
}

/// The request `list_schedules`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListSchedules {
    prefix: Option<String>,
    queue: Option<String>,
    /// The page begins after the schedule with this name.
    after: Option<String>,
    limit: Option<i64>,
}

impl ListSchedules {
    pub(super) async fn page(&self, store: &Store) -> anyhow::Result<Vec<ListedSchedule>> {
        let mut query = ScheduleQuery::default().run_time_only();
        if let Some(prefix) = &self.prefix {
            query = query.prefix(prefix);
        }
        if let Some(queue) = &self.queue {
            query = query.queue(store.inspected_queue(queue)?);
        }
        if let Some(after) = &self.after {
            query = query.after(after);
        }
        if let Some(limit) = self.limit {
            query = query.limit(checked_limit(limit, 1)?);
        }

        let schedules = store.schedules(query).await?;
        Ok(schedules.into_iter().map(ListedSchedule::from).collect())
    }
}

#[derive(Serialize)]
pub(super) struct ListedSchedule {
    name: String,
    spec: String,
    task: String,
    queue: String,
    payload_json: Option<String>,
    next_at: i64,
    is_paused: bool,
    latest_only: bool,
    is_declared: bool,
}

impl From<StoredSchedule> for ListedSchedule {
    fn from(schedule: StoredSchedule) -> Self {
        Self {
            name: schedule.name,
            spec: schedule.spec,
            task: task_name(&schedule.queue),
            queue: schedule.queue,
            payload_json: text_of(&schedule.payload),
            next_at: schedule.next_at,
            is_paused: schedule.is_paused,
            latest_only: schedule.latest_only,
            is_declared: schedule.is_declared,
        }
    }
}

/// Removes all schedules of a queue, including the declared ones.
pub(super) async fn remove_all(store: &Store, queue: &Queue) -> anyhow::Result<()> {
    for schedule in all_schedules(store, ScheduleQuery::default().queue(queue)).await? {
        store.unschedule(&schedule.name).await?;
    }
    Ok(())
}
