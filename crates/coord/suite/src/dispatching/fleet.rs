//! CQ-18 for generated fleets: several workers with up to 50 queues meet priorities, rates, tenants, expiries, stops and crashes.
//!
//! Handlers run until the test ends them. After each action, the fleet must settle: every claim has a running handler, and no worker has a
//! free slot while one of its queues has a job that could start.
//!
//! If an open transaction does not stop other writers, workers are on two hosts and jobs commit late. Every
//! second fleet then runs under an old snapshot (CQ-22, CW-11).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord_runtime::{
    Attempt, CancellationToken, Execution, Job, JobError, JobPage, Queue, SettingsChange, Start, Store,
    Transaction, WorkOptions, dispatch, without_isolation,
};
use esker_testing::{histories, poll_while, random::Random, thorough::sample};
use tokio::{
    sync::oneshot,
    task::{JoinHandle, yield_now},
};

use crate::{
    Engine, World, block_on,
    world::{dead, important, options, queue, secs},
};

const ACTIONS: usize = 24;

/// The visibility timeout. Only an outage of all workers lasts so long.
const CLAIM_S: i64 = 1000;

/// Runs the fleets of the seeds in `ESKER_MODEL_SEEDS`, or of a sample.
///
/// # Panics
///
/// Panics if a worker breaks a rule. The output has the seed.
pub fn check_fleets<E: Engine>() {
    for seed in histories::seeds(sample(0..15)) {
        println!("seed {seed}");
        block_on(Box::pin(async move {
            Fleet::new(World::open::<E>().await, seed).await.play().await;
        }));
    }
}

struct Run {
    job: Job,
    end: oneshot::Sender<Result<(), JobError>>,
}

/// What the handlers have seen.
#[derive(Default)]
struct Log {
    runs: Vec<Run>,
    /// Each claimed job, with the time at which its handler started.
    starts: Vec<(Job, i64)>,
}

struct Worker {
    name: String,
    slots: usize,
    host: Store,
    queues: Vec<Queue>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Worker {
    fn has(&self, job: &Job) -> bool {
        job.worker
            .as_ref()
            .is_some_and(|worker| worker.as_str() == self.name)
    }

    async fn crash(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());

        // Unlike a process, a task leaves its last claim with SQLite's writer thread. That claim would take a job that
        // the next action makes ready, and never start it. The thread works in order, so this write waits for the claim.
        self.host.stream("crashes").unwrap().publish("x").await.unwrap();
    }
}

struct Fleet {
    /// Stays open, and so holds back the vacuum.
    long_transaction: Option<Transaction>,
    /// Has enqueued jobs, which others overtake before it commits.
    late_transaction: Option<Transaction>,
    hosts: Vec<Store>,
    world: World,
    random: Random,
    queues: Vec<Queue>,
    workers: Vec<Worker>,
    enqueued: BTreeSet<i64>,
    log: Arc<Mutex<Log>>,
}

/// Begins a long transaction, and lets each host claim often enough to notice it (CQ-21).
async fn hold_snapshot(hosts: &[Store]) -> Transaction {
    let mut transaction = hosts[0].begin().await.unwrap();
    transaction.publish("long", "x").await.unwrap();
    hosts[0].stream("later").unwrap().publish("x").await.unwrap();

    for host in hosts {
        for _ in 0..20 {
            assert!(queue(host, "q0").claim_batch("w", 100).await.unwrap().is_empty());
        }
    }
    transaction
}

impl Fleet {
    async fn new(world: World, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let count = match seed {
            0 => 1,
            1 => 50,
            _ => random.pick(&[2, 3, 5, 12, 30]),
        };
        let queues: Vec<_> = (0..count)
            .map(|number| world.queue_with(&format!("q{number}"), options(CLAIM_S, 3)))
            .collect();
        for queue in &queues {
            let change = SettingsChange::new();
            let change = match random.below(6) {
                0 => change.rate_per(2, secs(1)),
                1 => change.concurrency(2),
                2 => change.fair(true),
                _ => continue,
            };
            queue.configure(change).await.unwrap();
        }

        let mut hosts = vec![world.store().clone()];
        let mut long_transaction = None;
        if !world.writers_wait() {
            hosts.push(world.second().await);
            if seed.is_multiple_of(2) {
                long_transaction = Some(hold_snapshot(&hosts).await);
            }
        }
        Self {
            long_transaction,
            late_transaction: None,
            hosts,
            world,
            random,
            queues,
            workers: Vec::new(),
            enqueued: BTreeSet::new(),
            log: Arc::default(),
        }
    }

    async fn play(mut self) {
        // Slots may stay free during isolation, even for another test of this process. So only the last workers isolate.
        for _ in 0..2 {
            for _ in 0..ACTIONS / 2 {
                self.start_workers(without_isolation);
                self.settle().await;
                self.act().await;
            }
            self.commit_late().await;
            self.settle().await;
            for worker in self.workers.drain(..) {
                worker.crash().await;
            }
            self.world.advance(CLAIM_S + 1).await;
        }

        for queue in &self.queues {
            queue
                .configure(SettingsChange::new().rate_per(1000, secs(1)))
                .await
                .unwrap();
        }

        self.start_workers(|queue| queue);
        poll_while!(!self.live_jobs().await.is_empty(), {
            for run in self.log.lock().unwrap().runs.drain(..) {
                let _crashed = run.end.send(Ok(()));
            }
        });

        drop(self.long_transaction.take());
        self.check_history().await;
    }

    /// The first worker serves all queues, and the others most of them.
    fn start_workers(&mut self, prepare: fn(Queue) -> Queue) {
        while self.workers.len() < 3 {
            let mut queues = self.queues.clone();
            queues.retain(|queue| self.workers.is_empty() || queue.name() == "q0" || !self.random.once_in(4));
            let name = format!("w{}", self.random.bits());
            let slots = 1 + self.random.below(4);
            let options = WorkOptions {
                worker: name.clone(),
                concurrency: slots,
                grace: Duration::ZERO,
                ..WorkOptions::default()
            };

            let log = self.log.clone();
            let clock = self.world.clock();
            let handler = async move |job: &Attempt| {
                let (end, ended) = oneshot::channel();
                log.lock().unwrap().starts.push((Job::clone(job), clock.now()));
                log.lock().unwrap().runs.push(Run {
                    job: Job::clone(job),
                    end,
                });
                ended.await.unwrap()
            };

            let host = self.random.pick(&self.hosts);
            let served = queues
                .iter()
                .map(|served| (prepare(queue(&host, served.name())), 0))
                .collect();
            let stop = CancellationToken::new();
            let stopped = stop.clone();
            let task = tokio::spawn(async move {
                dispatch(served, options, Execution::default(), handler, stopped)
                    .await
                    .unwrap();
            });

            self.workers.push(Worker {
                name,
                slots,
                host,
                queues,
                stop,
                task,
            });
        }
    }

    async fn act(&mut self) {
        match self.random.below(if self.world.writers_wait() { 12 } else { 15 }) {
            0 => self.workers.swap_remove(self.random.below(3)).crash().await,
            1 => {
                let worker = self.workers.swap_remove(self.random.below(3));
                worker.stop.cancel();
                worker.task.await.unwrap();
                let held = self.live_jobs().await.into_iter().filter_map(|job| job.worker);
                assert!(held.into_iter().all(|name| name.as_str() != worker.name));
            }
            2 | 3 => self.world.advance(self.random.pick(&[1, 3])).await,
            4..=7 => {
                let ended: Vec<Run> = self
                    .log
                    .lock()
                    .unwrap()
                    .runs
                    .extract_if(.., |_| self.random.once_in(2))
                    .collect();
                for run in ended {
                    let result = if self.random.once_in(5) {
                        Err(JobError::snooze_for(secs(1)))
                    } else {
                        Ok(())
                    };
                    run.end.send(result).unwrap();
                }
            }
            8..=11 => self.enqueue().await,
            _ => {
                self.commit_late().await;
                self.enqueue_late().await;
            }
        }
    }

    async fn enqueue_late(&mut self) {
        let mut transaction = self.world.store().begin().await.unwrap();
        for _ in 0..3 {
            let job = important("x", self.random.pick(&[0, 100]));
            let queue = self.random.pick(&self.queues);
            self.enqueued
                .insert(queue.enqueue_in(&mut transaction, job).await.unwrap());
        }
        self.late_transaction = Some(transaction);
    }

    async fn commit_late(&mut self) {
        if let Some(transaction) = self.late_transaction.take() {
            transaction.commit().await.unwrap();
        }
    }

    async fn enqueue(&mut self) {
        for _ in 0..=self.random.below(12) {
            let priority = self.random.pick(&[-10, 0, 0, 100]);
            let job = match self.random.below(6) {
                0 | 1 => important("tenant", priority).tenant("t", 1),
                2 => important("x", priority).expires_in(secs(2)),
                3 => important("x", priority).start(Start::After(2)),
                _ => important("x", priority),
            };
            let job = job.max_attempts(self.random.pick(&[1, 3, 3]));
            self.enqueued
                .insert(self.random.pick(&self.queues).enqueue(job).await.unwrap());
        }
    }

    async fn settle(&self) {
        // Reading is not atomic, so the claims must be right both before and after the queues are read.
        poll_while!(
            !(self.every_claim_runs().await
                && self.no_slot_is_wasted().await
                && self.every_claim_runs().await),
            yield_now().await
        );
        let running = self.running();
        for worker in &self.workers {
            assert!(running.values().filter(|job| worker.has(job)).count() <= worker.slots);
        }
        let mut tenants = BTreeSet::new();
        assert!(
            running
                .values()
                .filter(|job| job.payload.as_bytes() == b"tenant")
                .all(|job| tenants.insert(&job.queue))
        );
    }

    fn running(&self) -> BTreeMap<i64, Job> {
        let mut log = self.log.lock().unwrap();
        log.runs.retain(|run| !run.end.is_closed());
        log.runs.iter().map(|run| (run.job.id, run.job.clone())).collect()
    }

    async fn every_claim_runs(&self) -> bool {
        let mut claimed = self.live_jobs().await;
        claimed.retain(|job| self.workers.iter().any(|worker| worker.has(job)));
        claimed.iter().map(|job| job.id).collect::<BTreeSet<_>>() == self.running().into_keys().collect()
    }

    async fn no_slot_is_wasted(&self) -> bool {
        let running = self.running();
        let has_free_slot =
            |worker: &&Worker| running.values().filter(|job| worker.has(job)).count() < worker.slots;
        let queues = self
            .workers
            .iter()
            .filter(has_free_slot)
            .flat_map(|worker| &worker.queues);

        for queue in queues
            .map(|queue| (queue.name(), queue))
            .collect::<BTreeMap<_, _>>()
            .into_values()
        {
            if queue
                .next_ready_at()
                .await
                .unwrap()
                .is_some_and(|at| at <= self.world.now())
            {
                return false;
            }
        }
        true
    }

    async fn live_jobs(&self) -> Vec<Job> {
        let mut jobs = Vec::new();
        for queue in self.world.store().inspect().await.unwrap().queues {
            if queue.ready + queue.scheduled + queue.running > 0 {
                jobs.extend(
                    self.world
                        .queue(&queue.name)
                        .jobs(JobPage::default().limit(1000))
                        .await
                        .unwrap(),
                );
            }
        }
        jobs
    }

    /// Each job has started in the second of its claim, and none has died of attempts that never started.
    async fn check_history(mut self) {
        let starts = std::mem::take(&mut self.log.lock().unwrap().starts);
        for (job, time) in &starts {
            assert_eq!(job.claimed_at, Some(*time), "{job:?}");
            assert!(job.expires_at.is_none_or(|expiry| *time < expiry), "{job:?}");
            self.enqueued.remove(&job.id);
        }
        for queue in &self.queues {
            for job in dead(queue).await {
                let has_started = |attempt| {
                    starts
                        .iter()
                        .any(|(run, _)| (run.id, run.attempts) == (job.id, attempt))
                };
                assert!((1..=job.attempts).all(has_started), "{job:?}");
                self.enqueued.remove(&job.id);
            }
        }
        assert_eq!(self.enqueued, BTreeSet::new());
    }
}
