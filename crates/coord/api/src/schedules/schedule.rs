//! Schedules, and the jobs of their boundaries (CD-03).
//!
//! To *fire* a boundary is to enqueue its job.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    Budget, CatchUp, CheckedJob, Error, ExplicitOptions, Name, NewJob, QueueOptions, Result, Spec,
    queues::checked_job::JobExtras,
};

/// The number of jobs after which a transaction stops firing further schedules. A schedule is always fired in full,
/// because a partly fired one could lose its oldest boundaries to newer ones.
pub const MAX_FIRED: usize = 1024;

/// A schedule as an engine stores it, with a validated job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedSchedule {
    /// The schedule's name. A schedule with the same name is replaced.
    pub name: Name,
    /// The schedule's boundaries. A replaced schedule keeps its next boundary if the specification is unchanged,
    /// and otherwise restarts from now (CD-03).
    pub spec: Spec,
    /// The queue that receives the schedule's jobs.
    pub queue: Name,
    /// The job to enqueue. Each boundary sets its [`start`](CheckedJob::start) and
    /// [`boundary`](CheckedJob::boundary).
    pub job: CheckedJob,
    /// The options of the schedule itself.
    pub options: ScheduleOptions,
    /// True if it may replace a schedule of another queue (CD-09).
    pub may_change_queue: bool,
}

/// The options of a schedule itself. They share its column `options` with the [`JobExtras`] of its job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleOptions {
    /// Only the latest of the missed boundaries gets a job (CD-05).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub latest_only: bool,
    /// The apps whose code declares the schedule (CD-06). Writing it in any other way clears this set.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub declared_by: BTreeSet<String>,
    /// A random number from the latest declaration, so that a removal notices one that comes in between.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declaration: Option<i64>,
    /// Some queues of the declaring app, by which an app without a name recognises its schedules.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub app_queues: BTreeSet<String>,
    /// The job's [`explicit`](CheckedJob::explicit) options.
    #[serde(skip_serializing_if = "ExplicitOptions::is_none")]
    pub explicit: ExplicitOptions,
}

#[derive(Default, Serialize, Deserialize)]
struct OptionsColumn {
    #[serde(flatten)]
    job: JobExtras,
    #[serde(flatten)]
    schedule: ScheduleOptions,
}

impl ScheduleOptions {
    /// Removes an owner and returns `true`, unless the schedule has had another declaration than this one.
    pub fn retract(&mut self, app: &str, declaration: Option<i64>) -> bool {
        self.declaration == declaration && self.declared_by.remove(app)
    }

    /// The text of the column, or `None` if no option is set.
    pub fn to_json(&self, job: &JobExtras) -> Option<String> {
        let column = OptionsColumn {
            job: job.clone(),
            schedule: self.clone(),
        };
        let json = serde_json::to_string(&column).expect("text and numbers can be encoded");
        (json != "{}").then_some(json)
    }

    /// Reads the column. Returns `None` if it is damaged.
    pub fn from_json(json: Option<&str>) -> Option<(Self, JobExtras)> {
        let column: OptionsColumn = serde_json::from_str(json.unwrap_or("{}")).ok()?;
        Some((column.schedule, column.job))
    }
}

impl CheckedSchedule {
    /// Validates a schedule for a queue with these options. It has no owner.
    pub fn new(
        name: &str,
        spec: &str,
        queue: Name,
        queue_options: QueueOptions,
        job: NewJob,
    ) -> Result<Self> {
        let name = Name::new(name)?;
        let spec = spec.parse()?;

        let latest_only = job.latest_only;
        let job = job.check(queue_options)?;
        if job.extras.idempotency_key.is_some() {
            let reason = "a schedule cannot have one, because its later jobs would be repeats";
            return Err(Error::option("idempotency_key", reason));
        }

        Ok(Self {
            name,
            spec,
            queue,
            options: ScheduleOptions {
                latest_only,
                explicit: job.explicit,
                ..ScheduleOptions::default()
            },
            job,
            may_change_queue: true,
        })
    }

    /// The row of the schedule if it is added at `now`, as the engines' `store_schedule` takes it in SQL.
    pub fn to_json(&self, now: i64) -> String {
        let job = &self.job;
        let row = json!({
            "name": self.name.as_str(),
            "spec": self.spec.to_string(),
            "next_at": self.spec.first(now),
            "queue": self.queue.as_str(),
            "priority": job.priority,
            "expires_s": job.expires_after,
            "max_attempts": job.options.max_attempts,
            "visibility_timeout_s": job.options.visibility_timeout_s,
            "backoff_base_s": job.options.backoff_base_s,
            "dead_letter_retention_s": job.options.dead_letter_retention_s,
            "payload": const_hex::encode(job.payload.as_bytes()),
            "keys": job.keys.to_json(),
            "options": self.options.to_json(&job.extras),
            "may_change_queue": self.may_change_queue,
        });
        row.to_string()
    }

    /// Returns the boundaries that fire at `now` and the first future one, given that `next` is the first boundary that
    /// has not fired. It enqueues nothing, but deducts the jobs and their payloads from `budget`, the remaining
    /// capacity of the caller's transaction.
    pub fn fire(&self, next: i64, now: i64, budget: &mut Budget) -> CatchUp {
        let mut catch_up = self.spec.catch_up(next, now);
        if self.options.latest_only {
            catch_up.fire = catch_up.fire.pop().into_iter().collect();
        }

        let jobs = catch_up.fire.len();
        budget.spend(jobs, jobs.saturating_mul(self.job.payload.as_bytes().len()));
        catch_up
    }

    /// The job for this boundary.
    pub fn job_at(&self, boundary: i64) -> CheckedJob {
        CheckedJob {
            start: crate::Start::At(boundary),
            boundary: Some(boundary),
            // The trace of the call that added the schedule has ended.
            trace_context: None,
            ..self.job.clone()
        }
    }
}
