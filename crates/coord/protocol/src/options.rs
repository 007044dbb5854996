//! The options of queues in the protocol. Durations are in seconds.

use std::time::Duration;

use esker_coord_runtime::{AppCode, JobOptions, SettingsChange, Store};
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

/// A queue whose jobs the program handles, or a consumer whose batches it handles.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueSpec {
    pub(super) name: String,
    /// Each job gets a process for itself.
    #[serde(default)]
    blocking: bool,
    /// The jobs run on a pool of threads. This overrides `blocking`.
    #[serde(default)]
    threaded: bool,
    /// The options that a job gets if its enqueuer omits them.
    #[serde(default)]
    options: JobOptions,
    /// Short for the option `attempts_per_step`.
    #[serde(default)]
    workflow: bool,
    /// With `false`, a job continues if its code no longer matches its saved steps.
    pub(super) strict_replay: Option<bool>,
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
    /// Adds what the program declares for this queue.
    pub(super) fn add_to(&self, code: &mut AppCode, store: &Store) -> anyhow::Result<()> {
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

        let options = JobOptions {
            attempts_per_step: self.options.attempts_per_step.or(Some(self.workflow)),
            ..self.options.clone()
        };
        let queue = store.inspected_queue(&self.name)?;
        code.add_queue(queue.clone(), change, options)?;
        for schedule in self.schedule.iter().chain(&self.schedules) {
            let mut job = schedule.options.job(schedule.payload.get().to_owned())?;
            if schedule.latest_only {
                job = job.latest_only();
            }
            let name = schedule.name.as_ref().unwrap_or(&self.name);
            code.add_schedule(&queue, name, &schedule.spec, job)?;
        }
        Ok(())
    }

    pub(super) fn kind(&self) -> QueueKind {
        match (self.threaded, self.blocking) {
            (true, _) => QueueKind::Threaded,
            (false, true) => QueueKind::Blocking,
            (false, false) => QueueKind::Shared,
        }
    }
}
