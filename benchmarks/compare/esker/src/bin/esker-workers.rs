//! Measures `Worker` beside `Queue::work`. Each argument is the URL of a new store.
//!
//! The two take turns on a backlog of jobs with empty handlers or empty steps. A rate is the median of the
//! rounds, and counts from the worker's start until it has acknowledged its last job.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Instant,
};

use esker_coord::{Attempt, CancellationToken, Result, Store, Task, WorkOptions, WorkReport};
use serde::{Deserialize, Serialize};

const ROUNDS: usize = 5;

#[derive(Serialize, Deserialize)]
struct Steps(u32);

impl Task for Steps {
    const QUEUE: &'static str = "worker-benchmark";
}

struct Workload {
    name: &'static str,
    jobs: u32,
    steps: u32,
    concurrency: usize,
    prefetch: usize,
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        name: "defaults",
        jobs: 4000,
        steps: 0,
        concurrency: 10,
        prefetch: 0,
    },
    Workload {
        name: "100 slots, prefetch 500",
        jobs: 20_000,
        steps: 0,
        concurrency: 100,
        prefetch: 500,
    },
    Workload {
        name: "100 slots, 10 steps",
        jobs: 1000,
        steps: 10,
        concurrency: 100,
        prefetch: 0,
    },
];

/// Stops the worker at the end of the last handler.
struct Countdown {
    left: AtomicU32,
    stop: CancellationToken,
}

impl Countdown {
    fn count(&self) {
        if self.left.fetch_sub(1, Relaxed) == 1 {
            self.stop.cancel();
        }
    }
}

async fn with_queue_work(
    store: &Store,
    workload: &Workload,
    countdown: Arc<Countdown>,
) -> Result<WorkReport> {
    let handler = async |job: &Attempt| {
        let Steps(steps) = job.payload_as()?;
        for step in 0..steps {
            job.step(&step.to_string(), async || Ok(step)).await?;
        }
        countdown.count();
        Ok(())
    };
    let tasks = store.tasks::<Steps>()?;
    Box::pin(
        tasks
            .queue()
            .work(workload.options(), handler, countdown.stop.clone()),
    )
    .await
}

async fn with_worker(store: &Store, workload: &Workload, countdown: Arc<Countdown>) -> Result<WorkReport> {
    let stop = countdown.stop.clone();
    let worker = esker_coord::Worker::with_state(store, countdown).options(workload.options());
    let worker = if workload.steps == 0 {
        worker.task(async |_: Steps, job| {
            job.state().count();
            Ok(())
        })
    } else {
        worker.workflow(async |Steps(steps), job| {
            for step in 0..steps {
                job.step(&step.to_string(), async || Ok(step)).await?;
            }
            job.state().count();
            Ok(())
        })
    };
    worker.run_until(stop.cancelled()).await
}

impl Workload {
    fn options(&self) -> WorkOptions {
        WorkOptions {
            concurrency: self.concurrency,
            prefetch: self.prefetch,
            ..WorkOptions::default()
        }
    }

    async fn jobs_per_second(&self, store: &Store, uses_worker: bool) -> Result<f64> {
        let job = Steps(self.steps).job()?;
        let tasks = store.tasks::<Steps>()?;
        tasks
            .queue()
            .enqueue_batch((0..self.jobs).map(|_| job.clone()))
            .await?;
        let countdown = Arc::new(Countdown {
            left: self.jobs.into(),
            stop: CancellationToken::new(),
        });

        let began = Instant::now();
        let report = if uses_worker {
            with_worker(store, self, countdown).await?
        } else {
            with_queue_work(store, self, countdown).await?
        };
        assert_eq!(report.acked, u64::from(self.jobs), "the store was not new");
        Ok(f64::from(self.jobs) / began.elapsed().as_secs_f64())
    }
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}

#[tokio::main]
async fn main() -> Result<()> {
    println!("| jobs/s | `Queue::work` | `Worker` | ratio |\n|---|---|---|---|");
    for url in std::env::args().skip(1) {
        let store = esker_coord::open(&url).await?;
        for workload in &WORKLOADS {
            let mut rates = [Vec::new(), Vec::new()];
            for round in 0..ROUNDS {
                for uses_worker in [round % 2 == 0, round % 2 == 1] {
                    rates[usize::from(uses_worker)]
                        .push(workload.jobs_per_second(&store, uses_worker).await?);
                }
            }

            let [plain, typed] = rates.map(median);
            println!(
                "| {}, {} | {plain:.0} | {typed:.0} | {:.2} |",
                store.kind(),
                workload.name,
                typed / plain
            );
        }
        store.close().await;
    }
    Ok(())
}
