//! The app that each process runs: a worker, a runner of schedules, and a user of a lock.
//!
//! Its handlers record what they do, and leave every judgement to the checks.

mod chores;
mod orders;
pub(crate) mod projection;

use std::{future::poll_fn, panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use esker_coord_runtime::{
    Attempt, CancellationToken, JobContext, JobError, Result, SchedulerOptions, Store, Task as _,
    WorkOptions, Worker, sleep,
};
use esker_db_api::{panic_message, random};
use futures_util::{FutureExt as _, future::join};

pub(crate) use self::{
    chores::{Chore, Ending, Errand, Tick},
    orders::{APPROVAL, Flow, Lenient, Order, PARCELS, Strict},
};
use crate::{
    clock::Pace,
    history::{Event, Failure, History, ProcessId, RunId},
};

/// The schedule that only the old release declares.
pub(crate) const OLD_SCHEDULE: &str = "old";

/// The version of the app's code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    Old,
    New,
}

impl Release {
    pub(crate) fn consumer_version(self) -> i64 {
        match self {
            Self::Old => 1,
            Self::New => 2,
        }
    }
}

/// A job that the client enqueues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Work {
    Chore(Chore),
    Strict(Order),
    Lenient(Order),
}

/// A group of runs, of which only so many may be active at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) group: String,
    pub(crate) most: usize,
}

pub(crate) struct App {
    pub(crate) process: ProcessId,
    pub(crate) release: Release,
    pub(crate) store: Store,
    pub(crate) options: WorkOptions,
    /// True if it runs only chores and ticks, inside its worker's own future.
    pub(crate) is_inline: bool,
    pub(crate) uses_lock: bool,
    /// The setting `concurrency` of the queue of chores.
    pub(crate) chore_limit: Option<usize>,
    pub(crate) has_consumer: bool,
    pub(crate) pace: Pace,
    pub(crate) history: History,
}

impl App {
    /// Runs the process until it has stopped.
    pub(crate) async fn main(self: Arc<Self>, stop: CancellationToken) {
        if self.uses_lock {
            tokio::spawn(Arc::clone(&self).use_lock());
        }

        let options = SchedulerOptions {
            ttl_s: self.pace.seconds(20),
        };
        // A `Worker` runs the schedules itself.
        let scheduling = async {
            if !self.is_inline {
                return Ok(());
            }
            self.store.run_schedules_with(options, stop.clone()).await
        };
        let running = join(self.work(stop.clone()), scheduling);

        let error = match AssertUnwindSafe(running).catch_unwind().await {
            Ok((worked, scheduled)) => worked.and(scheduled).err().map(|error| error.report()),
            Err(panic) => Some(panic_message(&*panic).to_owned()),
        };
        self.record(Event::Exited(error));
    }

    async fn work(self: &Arc<Self>, stop: CancellationToken) -> Result<()> {
        if self.is_inline {
            let app = Arc::clone(self);
            let handler = async move |job: &Attempt| match job.queue.as_str() {
                Chore::QUEUE => app.do_chore(job.task()?, job).await,
                _ => app.tick(job).await,
            };
            let queues = [Chore::QUEUE, Tick::QUEUE];
            return self
                .store
                .work(&queues, self.options.clone(), handler, stop)
                .await
                .map(drop);
        }

        // These schedules never fire, but the worker has to store them.
        let mut worker =
            Worker::with_state(&self.store, Arc::clone(self)).schedule("yearly", "@yearly", Tick);
        if self.release == Release::Old {
            worker = worker.schedule(OLD_SCHEDULE, "@yearly", Tick);
        }

        if self.has_consumer {
            worker = self.add_consumer(worker);
            tokio::spawn(Arc::clone(self).operate());
        }

        self.record(Event::HookAdded);
        worker
            .on_error(async |failure, job| {
                job.state().record(Event::HookCalled(Failure {
                    job: job.id,
                    error: failure.error,
                    is_dead: failure.is_dead,
                    max_attempts: job.options.max_attempts,
                }));
            })
            .options(self.options.clone())
            .task(async |chore, job: JobContext<Arc<Self>>| job.state().do_chore(chore, &job).await)
            .task(async |Errand(chore), job| job.state().do_chore(chore, &job).await)
            .task(async |Tick, job| job.state().tick(&job).await)
            .workflow(|Strict(order), job| orders::fulfil(order, job))
            .workflow(|Lenient(order), job| {
                job.set_strict_replay(false);
                orders::fulfil(order, job)
            })
            .run_until(stop.cancelled())
            .await
            .map(drop)
    }

    /// Takes the lock again and again, and works under it as the guide to locks says.
    async fn use_lock(self: Arc<Self>) {
        let ttl = Duration::from_secs(self.pace.seconds(15).unsigned_abs());
        for _ in 0..3 {
            self.pause(15_000).await;
            let Ok(lock) = self.store.acquire_lock("report", ttl).await else {
                continue;
            };
            self.record(Event::LockAcquired(lock.fence()));

            let guarded = async {
                for _ in 0..6 {
                    self.record(Event::LockUsed(lock.fence()));
                    self.pause(3000).await;
                }
            };
            tokio::select! {
                biased;
                _ = lock.keep_alive() => {}
                () = guarded => {}
            }
            let _expires_otherwise = lock.release().await;
        }
    }

    /// Runs a handler, and records when it is active. `limits` are those besides the job's and the worker's own.
    async fn run<F: Future<Output = Result<(), JobError>>>(
        &self,
        job: &Attempt,
        mut limits: Vec<Limit>,
        handler: impl FnOnce(RunId) -> F,
    ) -> Result<(), JobError> {
        let run = RunId {
            job: job.id,
            number: self.history.entries().len(),
        };
        limits.push(Limit {
            group: format!("job {}", job.id),
            most: 1,
        });
        limits.push(Limit {
            group: format!("process {}", self.process),
            most: self.options.concurrency,
        });
        self.record(Event::RunBegan(run, limits));
        let _end = RecordOnDrop(self, Event::RunEnded(run));

        let mut handler = pin!(handler(run));
        poll_fn(|cx| {
            self.record(Event::RunActive(run));
            handler.as_mut().poll(cx)
        })
        .await?;
        self.record(Event::RunSucceeded(run));
        Ok(())
    }

    /// Stands for work that takes at most so many of the scenario's milliseconds.
    async fn pause(&self, most_ms: u64) {
        sleep(self.pace.millis(random(|rng| rng.u64(..=most_ms)))).await;
    }

    fn record(&self, event: Event) {
        self.history.record(self.process, event);
    }
}

struct RecordOnDrop<'a>(&'a App, Event);

impl Drop for RecordOnDrop<'_> {
    fn drop(&mut self) {
        self.0.record(self.1.clone());
    }
}
