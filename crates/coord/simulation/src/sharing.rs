//! Steady traffic without faults, for workers that each have 100 slots but only one CPU (CW-10, CW-12).

use std::{sync::Arc, time::Duration};

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{
    Attempt, CancellationToken, NewJob, QueueOptions, Start, Store, WorkOptions, sleep,
};
use esker_db_api::{Instant, seed_random, since_epoch};
use parking_lot::Mutex;

use crate::{
    clock::{Pace, SimulatedClock},
    cluster::Cluster,
    history::{Event, History},
    network::{FaultRates, Network},
};

const QUEUE: &str = "q";

/// The first jobs let the workers find their roles, and do not count.
const WARM_UP_JOBS: usize = 10;
const JOBS: usize = 80;

/// The workers and their jobs.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// For each worker, the CPU time that it needs for a job.
    pub job_times: Vec<Duration>,
    /// The time from one job to the next.
    pub interval: Duration,
    /// True if the workers share their wakes, as on PostgreSQL.
    pub shares_wakes: bool,
    /// True if a delayed job is always due soon, so that no worker announces the queue.
    pub has_job_due_soon: bool,
}

/// What the traffic has cost.
#[derive(Debug)]
pub struct Costs {
    /// The longest time from a job's enqueue to its end.
    pub slowest_job: Duration,
    /// The calls of all workers to the store.
    pub calls: usize,
}

impl Traffic {
    /// Runs the traffic in simulated time.
    pub fn simulate(&self, seed: u64) -> Costs {
        let _clock = SimulatedClock::start();
        seed_random(seed);
        let engine = MemoryEngine::open(Options::default());
        let mut cluster = Cluster::simulated();
        let history = History::new(seed, Pace::Simulated);

        let rates = FaultRates::only_latency(self.shares_wakes);
        let network = Network::new(rates, Pace::Simulated, cluster.network.clone(), history.clone());
        network.calm_down();
        let job_durations = Arc::default();
        for (process, job_time) in (1..).zip(&self.job_times) {
            let (_, store) = network.connect(process, Store::new(engine.open_again()));
            cluster.start(process, work(store, *job_time, Arc::clone(&job_durations)));
        }

        let client = Store::new(engine.open_again());
        self.send_jobs(&mut cluster, &client, WARM_UP_JOBS);
        let warm_up_events = history.entries().len();
        self.send_jobs(&mut cluster, &client, JOBS);
        let is_call = |event: &Event| matches!(event, Event::Call(..));
        let calls = history.entries()[warm_up_events..]
            .iter()
            .filter(|entry| is_call(&entry.event))
            .count();

        cluster.run_until(Instant::now() + Duration::from_mins(1));
        let durations = job_durations.lock();
        assert_eq!(durations.len(), WARM_UP_JOBS + JOBS);
        Costs {
            slowest_job: *durations.iter().max().unwrap(),
            calls,
        }
    }

    fn send_jobs(&self, cluster: &mut Cluster, client: &Store, count: usize) {
        for _ in 0..count {
            cluster.run_until(Instant::now() + self.interval);

            let mut jobs = vec![NewJob::new(since_epoch().as_millis().to_string())];
            if self.has_job_due_soon {
                jobs.push(NewJob::new("").start(Start::After(2)));
            }
            let queue = client.queue(QUEUE, QueueOptions::default()).unwrap();
            cluster.call(async move { queue.enqueue_batch(jobs).await.unwrap() });
        }
    }
}

/// A job's payload is the time of its enqueue. A delayed job has none, and needs no work.
async fn work(store: Store, job_time: Duration, job_durations: Arc<Mutex<Vec<Duration>>>) {
    let cpu = tokio::sync::Mutex::new(());
    let handler = async move |job: &Attempt| {
        if let Ok(enqueued_ms) = job.payload.decode() {
            let _cpu = cpu.lock().await;
            sleep(job_time).await;
            let duration = since_epoch().saturating_sub(Duration::from_millis(enqueued_ms));
            job_durations.lock().push(duration);
        }
        Ok(())
    };

    let options = WorkOptions {
        concurrency: 100,
        ..WorkOptions::default()
    };
    store
        .work(&[QUEUE], options, handler, CancellationToken::new())
        .await
        .unwrap();
}
