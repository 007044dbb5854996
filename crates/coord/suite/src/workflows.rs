//! CP-07 for generated handlers: they combine steps, sleeps, waits and children with `try_join!` and `select!`, and their jobs meet
//! keys, limits, stops, timeouts, crashes and redrives.

mod flow;
mod ledger;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use esker_coord_runtime::{
    Attempt, CancellationToken, JobError, JobPage, JobState, NewJob, Queue, Repeat, SettingsChange,
    WorkOptions,
};
use esker_testing::{histories, random::Random, thorough::sample};

use crate::{
    Engine, World, block_on,
    world::{dead, options},
};
use flow::Flow;
use ledger::{Ledger, Mishap};

const JOBS: usize = 4;

/// The rounds in which things go wrong, and those by which all jobs must be done.
const BAD_ROUNDS: usize = 25;
const ALL_ROUNDS: usize = 200;

/// The visibility timeout. Sleeps and waits last up to a few times as long.
const CLAIM_S: i64 = 1000;

/// Runs the handlers of the seeds in `ESKER_MODEL_SEEDS`, or of a sample.
///
/// # Panics
///
/// Panics if a job breaks a rule. The output has the seed and the handlers.
pub fn check_workflows<E: Engine>() {
    for seed in histories::seeds(sample(0..40)) {
        block_on(Box::pin(async move {
            Scene::new(World::open::<E>().await, seed).await.play().await;
        }));
    }
}

struct Scene {
    world: World,
    random: Mutex<Random>,
    orders: Queue,
    parts: Queue,
    flows: BTreeMap<i64, Flow>,
    ledger: Ledger,
}

impl Scene {
    async fn new(world: World, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let (orders, parts) = (
            world.queue_with("orders", options(CLAIM_S, 1000)),
            world.queue("parts"),
        );
        let limits = SettingsChange::new()
            .concurrency(random.pick(&[None, Some(3)]))
            .fair(random.once_in(2));
        orders.configure(limits).await.unwrap();
        let mut flows = BTreeMap::new();
        for number in 0..JOBS {
            let key = random.pick(&["", "serial", "tenant", "tenant"]);
            let job = match key {
                "serial" => NewJob::new(key).serial(key, 1).tenant("other", 2),
                "tenant" => NewJob::new(key).tenant(key, 1).attempts_per_step(),
                _ => NewJob::new(key),
            };
            let id = orders
                .enqueue(job.unique(number.to_string(), Repeat::Skip))
                .await
                .unwrap();
            flows.insert(id, Flow::generate(&mut random, "s", 3));
        }
        println!("seed {seed}: {flows:?}");
        Self {
            world,
            random: Mutex::new(random),
            orders,
            parts,
            flows,
            ledger: Ledger::default(),
        }
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut Random) -> T) -> T {
        draw(&mut self.random.lock().unwrap())
    }

    async fn play(&self) {
        for round in 0..ALL_ROUNDS {
            if round < BAD_ROUNDS {
                self.disturbed_run().await;
            }
            println!("undisturbed in round {round}");
            self.send_signals().await;
            self.work_on_parts(round >= BAD_ROUNDS).await;
            self.work(&CancellationToken::new()).await;
            self.check_sleepers().await;
            self.repair().await;
            if self.ledger.finished() == JOBS
                && self.orders.jobs(JobPage::default()).await.unwrap().is_empty()
            {
                return;
            }
            self.world
                .advance(self.draw(|random| random.pick(&[0, 1, 400, CLAIM_S + 1])))
                .await;
        }
        panic!(
            "some jobs never end: {:?}",
            self.orders.jobs(JobPage::default()).await
        );
    }

    async fn handle(&self, job: &Attempt) -> Result<(), JobError> {
        let run = self.ledger.begin_run(job);
        let result = self.flows[&job.id].run(self, job).await;
        run.end(result.is_ok());
        result
    }

    /// Works on the ready jobs with three workers, unless the process crashes.
    async fn work(&self, crash: &CancellationToken) {
        let worker = || self.orders.work_ready(async |job| self.handle(job).await);
        // One may end while another is about to make a job ready.
        let all = || Box::pin(async { tokio::try_join!(worker(), worker(), worker()) });
        while let Some(reports) = crash.run_until_cancelled(all()).await {
            let (a, b, c) = reports.unwrap();
            assert_eq!(a.panicked + b.panicked + c.panicked, 0);
            if a.claimed + b.claimed + c.claimed == 0 {
                return;
            }
        }
    }

    async fn disturbed_run(&self) {
        let mishap =
            self.draw(|random| random.pick(&[Mishap::Crash, Mishap::Stop, Mishap::Timeout, Mishap::Signal]));
        println!("disturbed by {mishap:?}");
        let trigger = self.ledger.plan(mishap, self.draw(|random| random.below(6)));
        if mishap != Mishap::Stop {
            self.work(&trigger).await;
        } else if let Some(ready) = self.orders.claim_one("probe").await.unwrap() {
            // Only a handler stops this worker. `next_ready_at` may announce a job that turns out not to be ready.
            assert!(ready.release().await.unwrap());
            let handler = async |job: &Attempt| {
                let _stop = trigger.clone().drop_guard();
                self.handle(job).await
            };
            let report = self
                .orders
                .work(WorkOptions::default(), handler, trigger.clone())
                .await;
            assert_eq!(report.unwrap().panicked, 0);
        }
        self.ledger.calm_down();
    }

    async fn send_signals(&self) {
        for (id, flow) in &self.flows {
            for name in flow.signals() {
                if self.draw(|random| random.once_in(6)) {
                    self.signal(*id, name).await;
                }
            }
        }
    }

    /// Sends a signal whose value is its name.
    async fn signal(&self, job: i64, name: &str) {
        if self.orders.signal(job, name, name).await.unwrap() {
            self.ledger.note_signal(job, name);
        }
    }

    async fn work_on_parts(&self, is_calm: bool) {
        for part in self
            .parts
            .claim_batch("parts", self.draw(|random| random.pick(&[0, 1, 9])))
            .await
            .unwrap()
        {
            let has_ended = if !is_calm && self.draw(|random| random.once_in(5)) {
                part.fail(None).await
            } else {
                assert!(part.report(&part.job().id).await.unwrap());
                part.ack().await
            };
            assert!(has_ended.unwrap());
        }
    }

    async fn sleepers(&self) -> BTreeSet<i64> {
        let jobs = self.orders.jobs(JobPage::default()).await.unwrap();
        jobs.iter()
            .filter(|job| job.state == JobState::Pending && job.run_at > self.world.now())
            .map(|job| job.id)
            .collect()
    }

    /// No job sleeps on with its answer present, once a worker would go idle.
    async fn check_sleepers(&self) {
        // The call of a crashed worker may put a job to sleep at any time, also after the last claim.
        let asleep = self.sleepers().await;
        let ready_at = self.orders.next_ready_at().await.unwrap();
        if ready_at.is_some_and(|at| at <= self.world.now()) {
            return;
        }
        for &job in asleep.intersection(&self.sleepers().await) {
            let steps = self.orders.steps(job).await.unwrap();
            for name in self.ledger.awaited(job).unwrap_or_default() {
                let step = steps
                    .iter()
                    .find(|step| step.name == name)
                    .expect("an awaited step is stored");
                let has_answer = step.value.is_some()
                    || step.children.is_some_and(|(_, live)| live == 0)
                    || step.deadline.is_some_and(|deadline| deadline <= self.world.now());
                assert!(!has_answer, "job {job} sleeps on {step:?}");
            }
        }
    }

    /// Redrives dead jobs as an operator would: mostly as they are, and sometimes from a step.
    async fn repair(&self) {
        for job in dead(&self.orders).await {
            self.parts.redrive_all().await.unwrap();
            let steps = self.orders.steps(job.id).await.unwrap();
            let blamed = steps
                .iter()
                .find(|step| job.last_error.as_ref() == Some(&step.name));
            let first = match self.draw(|random| random.below(4)) {
                0 if !steps.is_empty() => Some(&steps[self.draw(|random| random.below(steps.len()))]),
                1 => blamed,
                _ => None,
            };
            let Some(first) = first else {
                assert!(self.orders.force_redrive(job.id, None).await.unwrap());
                continue;
            };
            assert!(
                self.orders
                    .force_redrive(job.id, Some(&first.name))
                    .await
                    .unwrap()
            );
            self.ledger
                .forget_all_but(job.id, &self.orders.steps(job.id).await.unwrap());
        }
    }
}
