//! Lists of schedules (CD-11).

use crate::{Name, Payload, clamp_limit};

/// Selects a page of schedules for `Store::schedules`. The default is the first 100.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct ScheduleQuery {
    #[doc(hidden)]
    pub after: String,
    #[doc(hidden)]
    pub prefix: String,
    #[doc(hidden)]
    pub queue: Option<Name>,
    #[doc(hidden)]
    pub is_paused: Option<bool>,
    #[doc(hidden)]
    pub is_run_time_only: bool,
    #[doc(hidden)]
    pub limit: usize,
}

impl Default for ScheduleQuery {
    fn default() -> Self {
        Self {
            after: String::new(),
            prefix: String::new(),
            queue: None,
            is_paused: None,
            is_run_time_only: false,
            limit: 100,
        }
    }
}

impl ScheduleQuery {
    /// Continues after the schedule with this name.
    pub fn after(mut self, name: &str) -> Self {
        name.clone_into(&mut self.after);
        self
    }

    /// Selects only the schedules whose names begin with this text.
    pub fn prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.prefix);
        self
    }

    /// Selects only the schedules of one queue or task.
    pub fn queue(mut self, queue: impl AsRef<Name>) -> Self {
        self.queue = Some(queue.as_ref().clone());
        self
    }

    /// Selects only the paused schedules, or only the others.
    pub fn paused(mut self, is_paused: bool) -> Self {
        self.is_paused = Some(is_paused);
        self
    }

    /// Leaves out the schedules that an app's code declares.
    pub fn run_time_only(mut self) -> Self {
        self.is_run_time_only = true;
        self
    }

    /// Lists at most this many schedules.
    pub fn limit(mut self, limit: i64) -> Self {
        self.limit = clamp_limit(limit);
        self
    }

    /// The least name that the page can have. The page leaves it out if it is `after`.
    #[doc(hidden)]
    pub fn first_name(&self) -> &str {
        self.after.as_str().max(&self.prefix)
    }
}

/// A schedule in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSchedule {
    /// The schedule's name.
    pub name: String,
    /// Its interval or cron expression.
    pub spec: String,
    /// The queue that receives its jobs.
    pub queue: String,
    /// The payload of its jobs.
    pub payload: Payload,
    /// The next time at which it is due, in unix seconds.
    pub next_at: i64,
    /// True if it is paused.
    pub is_paused: bool,
    /// True if only the latest of its missed times gets a job.
    pub latest_only: bool,
    /// True if an app's code declares it, and false if it was added at run time.
    pub is_declared: bool,
}
