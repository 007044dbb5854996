//! The options of jobs and queues in the protocol. A job's options have the same names as in the SQL interface.
//!
//! The *program*, an app in another language, sends them as JSON. Durations are in seconds.

use std::time::Duration;

use esker_coord_api::{
    Error, NewJob, Queue, QueueOptions, Repeat, SettingsChange, Start, Store,
    internal::{QueueDeclaration, queue_or_outbox},
};
use serde::Deserialize;

use super::{consumers::ConsumerSpec, messages::Json};

/// Rounds up, as the SQL interface does.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) fn ceil_seconds(seconds: f64) -> i64 {
    seconds.ceil() as i64
}

/// Negative times count as zero, and huge ones as forever.
pub(super) fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX)
}

/// The options of one enqueue. Each corresponds to a method of `NewJob` or a field of `QueueOptions`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JobOptions {
    priority: Option<i64>,
    delay: Option<f64>,
    run_at: Option<f64>,
    expires_after: Option<f64>,
    max_attempts: Option<i64>,
    visibility_timeout_s: Option<f64>,
    backoff_base_s: Option<f64>,
    dead_letter_retention_s: Option<f64>,
    unique_key: Option<String>,
    /// What to do if another job has the same `unique_key`. It is the name of a `Repeat`.
    on_repeat: Option<String>,
    /// While the queue remembers this key, enqueuing with it again only returns the first job's id.
    idempotency_key: Option<String>,
    idempotency_ttl_s: Option<f64>,
    /// Jobs with the same serial key run in order, at most `serial_limit` at a time.
    serial_key: Option<String>,
    serial_limit: Option<i64>,
    /// At most `tenant_limit` jobs of one tenant run at a time.
    tenant: Option<String>,
    tenant_limit: Option<i64>,
    /// Whether the count of attempts restarts each time the job saves the result of a step.
    attempts_per_step: Option<bool>,
    trace_context: Option<String>,
}

impl JobOptions {
    /// The queue with this name, whose jobs get these options.
    pub(super) fn queue(&self, store: &Store, name: &str) -> Result<Queue, Error> {
        let defaults = QueueOptions::default();
        let options = QueueOptions {
            visibility_timeout_s: self
                .visibility_timeout_s
                .map_or(defaults.visibility_timeout_s, ceil_seconds),
            max_attempts: self.max_attempts.unwrap_or(defaults.max_attempts),
            backoff_base_s: self.backoff_base_s.map_or(defaults.backoff_base_s, ceil_seconds),
            dead_letter_retention_s: self.dead_letter_retention_s.map(ceil_seconds),
        };
        queue_or_outbox(store, name, options)
    }

    /// Builds a job with these options. Fails if they contradict each other.
    pub(super) fn job(&self, payload: &Json) -> anyhow::Result<NewJob> {
        let start = match (self.delay, self.run_at) {
            (Some(_), Some(_)) => anyhow::bail!("give delay or run_at, not both"),
            (Some(delay), None) => Start::After(ceil_seconds(delay)),
            (None, Some(at)) => Start::At(ceil_seconds(at)),
            (None, None) => Start::Now,
        };

        let mut job = NewJob::new(payload.get().to_owned())
            .start(start)
            .priority(self.priority.unwrap_or(0));
        if let Some(seconds) = self.expires_after {
            job = job.expires_in(duration(seconds));
        }

        // These options prevent duplicates.
        if let Some(key) = &self.unique_key {
            job = job.unique(key, self.repeat()?);
        }
        if let Some(key) = &self.idempotency_key {
            job = job.idempotency_key(key);
        }
        if let Some(seconds) = self.idempotency_ttl_s {
            job = job.keep_idempotency_key(duration(seconds));
        }

        if let Some(key) = &self.serial_key {
            job = job.serial(key, self.serial_limit.unwrap_or(1));
        }
        if let Some(traceparent) = &self.trace_context {
            job = job.trace_context(traceparent);
        }
        match (&self.tenant, self.tenant_limit) {
            (Some(tenant), Some(limit)) => job = job.tenant(tenant, limit),
            (None, None) => {}
            _ => anyhow::bail!("tenant and tenant_limit must be given together"),
        }

        Ok(if self.attempts_per_step == Some(true) {
            job.attempts_per_step()
        } else {
            job
        })
    }

    /// Parses `on_repeat`.
    fn repeat(&self) -> anyhow::Result<Repeat> {
        let word = self.on_repeat.as_deref().unwrap_or(Repeat::Skip.as_str());
        [
            Repeat::Skip,
            Repeat::SkipUntilDone,
            Repeat::Replace,
            Repeat::Postpone,
        ]
        .into_iter()
        .find(|repeat| repeat.as_str() == word)
        .ok_or_else(|| anyhow::anyhow!("on_repeat must be skip, skip_until_done, replace or postpone"))
    }
}

/// A queue whose jobs the program handles, or a consumer (a named reader of a stream) whose batches it handles.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "they are fields of the protocol")]
pub(super) struct QueueSpec {
    pub(super) name: String,
    /// Each job gets a process for itself.
    #[serde(default)]
    blocking: bool,
    /// The jobs run on a pool of threads. This overrides `blocking`.
    #[serde(default)]
    threaded: bool,
    /// The steps of a job are retried one by one.
    #[serde(default)]
    pub(super) workflow: bool,
    /// A workflow's job is dead if its code has changed since an earlier run.
    #[serde(default)]
    pub(super) strict_replay: bool,
    /// The number of jobs that may be claimed beyond those that can run.
    #[serde(default)]
    pub(super) prefetch: usize,
    /// The time limit of one run.
    pub(super) timeout: Option<f64>,
    /// The most jobs that may run at a time, in all workers together.
    concurrency: Option<i64>,
    /// The number of jobs that may start in each period, and the period in seconds.
    rate: Option<(i64, f64)>,
    /// Whether the serial keys and tenants take turns.
    fair: Option<bool>,
    /// How long done jobs are kept. `keep_dead` is the same for dead jobs.
    keep_done: Option<f64>,
    keep_dead: Option<f64>,
    /// A single schedule. It applies in addition to those in `schedules`.
    schedule: Option<Schedule>,
    #[serde(default)]
    schedules: Vec<Schedule>,
    /// Set if this entry is a consumer of a stream, and not a queue.
    pub(super) consumer: Option<ConsumerSpec>,
}

/// Enqueues a job at recurring times.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Schedule {
    /// Defaults to the name of the queue.
    name: Option<String>,
    /// An interval or a cron expression.
    spec: String,
    payload: Json,
    #[serde(default)]
    options: JobOptions,
    /// If several firings were missed, only the latest enqueues a job.
    #[serde(default)]
    latest_only: bool,
}

/// The execution model of a queue. Each kind has its own processes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum QueueKind {
    /// On an event loop, beside other jobs.
    Shared,
    /// Alone in a process.
    Blocking,
    /// On a pool of threads.
    Threaded,
}

impl QueueSpec {
    /// Returns the settings and schedules that the program declares for this queue.
    pub(super) fn declaration(&self, store: &Store) -> anyhow::Result<QueueDeclaration> {
        anyhow::ensure!(
            self.workflow || !self.strict_replay,
            "the queue {:?} has strict_replay, but is not a workflow",
            self.name
        );

        let mut change = SettingsChange::new();
        change = self.concurrency.map_or(change, |jobs| change.concurrency(jobs));
        change = self
            .rate
            .map_or(change, |(jobs, period)| change.rate_per(jobs, duration(period)));
        change = self.fair.map_or(change, |fair| change.fair(fair));
        change = self
            .keep_done
            .map_or(change, |seconds| change.keep_done(duration(seconds)));
        change = self
            .keep_dead
            .map_or(change, |seconds| change.keep_dead(duration(seconds)));

        let mut declaration = QueueDeclaration::new(store.inspected_queue(&self.name)?, change);
        for schedule in self.schedule.iter().chain(&self.schedules) {
            let mut job = schedule.options.job(&schedule.payload)?;
            if schedule.latest_only {
                job = job.latest_only();
            }
            let name = schedule.name.as_ref().unwrap_or(&self.name);
            declaration.add_schedule(
                schedule.options.queue(store, &self.name)?,
                name,
                &schedule.spec,
                job,
            );
        }
        Ok(declaration)
    }

    pub(super) fn kind(&self) -> QueueKind {
        match (self.threaded, self.blocking) {
            (true, _) => QueueKind::Threaded,
            (false, true) => QueueKind::Blocking,
            (false, false) => QueueKind::Shared,
        }
    }

    pub(super) fn has_schedule(&self) -> bool {
        self.schedule.is_some() || !self.schedules.is_empty()
    }
}
