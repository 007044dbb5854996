//! A store in memory with a manual clock, and a worker.

use std::time::Duration;

use esker_coord::{
    Attempt, CancellationToken, Clock, Job, JobError, JobState, Queue, QueueOptions, Result, Store,
    WorkOptions, WorkReport,
};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_simulation::Script;
use tokio::{
    task::{JoinHandle, yield_now},
    time::sleep,
};

pub(crate) use crate::time::run;

/// The time at which tests begin.
pub(crate) const START: i64 = 1000;

/// A store with its clock and its script of faults.
pub(crate) struct World {
    pub(crate) store: Store,
    pub(crate) clock: Clock,
    pub(crate) script: Script,
    engine: MemoryEngine,
}

impl World {
    pub(crate) fn new() -> Self {
        let clock = Clock::manual(START);
        let engine = MemoryEngine::open(Options { clock: clock.clone() });
        let script = Script::default();
        Self {
            store: on(&engine, &script),
            clock,
            script,
            engine,
        }
    }

    /// Another handle on the same store, as another process has it, with its own script.
    pub(crate) fn another(&self) -> (Store, Script) {
        let script = Script::default();
        (on(&self.engine, &script), script)
    }

    pub(crate) fn queue(&self) -> Queue {
        self.queue_with(QueueOptions::default())
    }

    pub(crate) fn queue_with(&self, options: QueueOptions) -> Queue {
        self.store.queue("q", options).unwrap()
    }
}

fn on(engine: &MemoryEngine, script: &Script) -> Store {
    script.wrap(Store::new(engine.open_again()))
}

/// Options with frequent renewals, so that no test waits for long.
pub(crate) fn quick() -> WorkOptions {
    WorkOptions {
        worker: "w".into(),
        heartbeats: 30_000,
        ..WorkOptions::default()
    }
}

/// A worker that runs in the background until it is stopped.
pub(crate) struct RunningWorker {
    pub(crate) stop: CancellationToken,
    work: JoinHandle<Result<WorkReport>>,
}

impl RunningWorker {
    pub(crate) fn start(
        queue: &Queue,
        options: WorkOptions,
        handler: impl AsyncFn(&Attempt) -> Result<(), JobError> + Send + Sync + 'static,
    ) -> Self {
        let stop = CancellationToken::new();
        let (queue, stopped) = (queue.clone(), stop.clone());
        Self {
            stop,
            work: tokio::task::spawn_local(async move { queue.work(options, handler, stopped).await }),
        }
    }

    pub(crate) async fn end(self) -> Result<WorkReport> {
        self.work.await.unwrap()
    }

    pub(crate) async fn stop(self) -> WorkReport {
        self.stop.cancel();
        self.end().await.unwrap()
    }
}

/// Lets all ready tasks run.
pub(crate) async fn run_ready_tasks() {
    for _ in 0..100 {
        yield_now().await;
    }
}

/// Waits until the job is as wanted and returns it. `None` means that the job does not exist.
pub(crate) async fn job_when(queue: &Queue, id: i64, wanted: impl Fn(Option<&Job>) -> bool) -> Option<Job> {
    loop {
        let job = queue.get_job(id).await.unwrap();
        if wanted(job.as_ref()) {
            return job;
        }
        // A task that only yields would keep simulated time from passing.
        sleep(Duration::from_millis(1)).await;
    }
}

/// Waits until the job is in this state and returns it.
pub(crate) async fn job_in(queue: &Queue, id: i64, state: JobState) -> Job {
    let job = job_when(queue, id, |job| job.is_some_and(|job| job.state == state)).await;
    job.expect("a job in a state is there")
}

/// Waits until the job does not exist any more.
pub(crate) async fn job_gone(queue: &Queue, id: i64) {
    job_when(queue, id, |job| job.is_none()).await;
}
