//! Generated workflows end as an undisturbed run would, through suspensions, retries and crashes. The
//! statements are those of `packages/tests/test_python_generated.py`. A statement's place is its name.
//!
//! Replay is strict, so a job dies if a change is reported. Only the trials that change their code allow that.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord::{
    Clock, JobError, Queue, QueueOptions, StepError, Store, Task, Worker, WorkflowContext, engine::BoxFuture,
};
use esker_coord_memory::{MemoryEngine, Options};
use fastrand::Rng;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, task::yield_now, time::sleep};

use crate::{worker::Log, world::run};

#[derive(Debug, Serialize, Deserialize)]
enum Statement {
    Step {
        fails: bool,
    },
    /// Work outside of a step.
    Io {
        milliseconds: u64,
    },
    Wait,
    Race,
    Loop(Block),
    Try(Block, Block),
    Both(Block, Block),
}

#[derive(Debug, Serialize, Deserialize)]
struct Block(Vec<Statement>);

impl Task for Block {
    const QUEUE: &'static str = "programs";

    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 100,
            ..QueueOptions::default()
        }
    }
}

fn generate(rng: &mut Rng, depth: u32, may_fail: bool) -> Block {
    let statements = (0..rng.u32(2..=3)).map(|_| match rng.u32(..if depth == 0 { 5 } else { 9 }) {
        0 | 1 => Statement::Step {
            fails: may_fail && rng.bool(),
        },
        2 => Statement::Io {
            milliseconds: rng.u64(..3),
        },
        3 => Statement::Wait,
        4 => Statement::Race,
        5 => Statement::Loop(generate(rng, depth - 1, may_fail)),
        6 => Statement::Both(generate(rng, depth - 1, false), generate(rng, depth - 1, false)),
        _ => Statement::Try(generate(rng, depth - 1, true), generate(rng, depth - 1, may_fail)),
    });
    Block(statements.collect())
}

/// Runs a program without Esker.
#[derive(Default)]
struct Undisturbed {
    effects: Vec<String>,
    io: Vec<String>,
    signals: Vec<String>,
    failures: Vec<String>,
}

impl Undisturbed {
    /// Returns the path that the block has taken, or the place of the step that has failed.
    fn run(&mut self, block: &Block, place: &str) -> Result<String, String> {
        let mut path = String::new();
        for (index, statement) in block.0.iter().enumerate() {
            let place = format!("{place}.{index}");
            let [first, second] = branches(&place);
            path += &match statement {
                Statement::Step { fails } => {
                    self.effects.push(place.clone());
                    if *fails {
                        self.failures.push(place.clone());
                        return Err(place);
                    }
                    place
                }
                Statement::Io { .. } => {
                    self.io.push(place.clone());
                    place
                }
                Statement::Wait | Statement::Race => {
                    self.signals.push(place.clone());
                    place
                }
                Statement::Loop(body) => self.run(body, &first)? + &self.run(body, &second)?,
                Statement::Both(left, right) => self.run(left, &first)? + &self.run(right, &second)?,
                Statement::Try(body, handler) => match self.run(body, &first) {
                    Ok(path) => path,
                    Err(step) => step + &self.run(handler, &second)?,
                },
            };
        }
        Ok(path)
    }
}

fn branches(place: &str) -> [String; 2] {
    [format!("{place}a"), format!("{place}b")]
}

#[derive(Clone, Copy)]
enum Fault {
    Retry,
    Snooze,
    Crash,
    /// Makes the job dead, after a compensation in each enclosing `Try`.
    Fatal,
}

const FATAL: &str = "fatal";

/// What happens to a job besides retries, snoozes and crashes.
#[derive(Clone, Copy, PartialEq)]
enum Scenario {
    Plain,
    Redrives,
    RenamedStep,
    InsertedStep,
}

#[derive(Default)]
struct Trial {
    /// Each fault happens once.
    faults: Mutex<BTreeMap<String, Fault>>,
    crash: Notify,
    effects: Log,
    awaited_signals: Log,
    paths: Log,
    /// The deployed change, and the place of its step.
    change: Mutex<Option<(Scenario, String)>>,
    /// The change to deploy at the start of a replay, and the source of its time and place.
    planned_change: Mutex<Option<(Scenario, Rng)>>,
    deaths: Log,
}

impl Trial {
    /// Sometimes changes a step that has run.
    fn consider_deploy(&self) {
        let mut effects = self.effects.take();
        for effect in &effects {
            self.effects.add(effect);
        }

        let mut planned = self.planned_change.lock().unwrap();
        if let Some((scenario, mut rng)) = planned.take_if(|(_, rng)| !effects.is_empty() && rng.u8(..3) == 0)
        {
            let place = effects.swap_remove(rng.usize(..effects.len()));
            *self.change.lock().unwrap() = Some((scenario, place));
        }
    }

    fn has_change(&self, scenario: Scenario, place: &str) -> bool {
        *self.change.lock().unwrap() == Some((scenario, place.to_owned()))
    }

    async fn disturb(&self, place: &str) -> Result<(), JobError> {
        let fault = self.faults.lock().unwrap().remove(place);
        match fault {
            None => Ok(()),
            Some(Fault::Retry) => Err(JobError::retry("disturbed")),
            Some(Fault::Snooze) => Err(JobError::snooze_for(Duration::from_secs(1))),
            Some(Fault::Fatal) => Err(JobError::fail(FATAL)),
            Some(Fault::Crash) => {
                self.crash.notify_one();
                pending().await
            }
        }
    }
}

enum Exit {
    Step(StepError),
    Run(JobError),
}

type Context = WorkflowContext<Arc<Trial>>;

fn run_block<'a>(job: &'a Context, block: &'a Block, place: &'a str) -> BoxFuture<'a, Result<String, Exit>> {
    Box::pin(async move {
        let mut path = String::new();
        for (index, statement) in block.0.iter().enumerate() {
            path += &run_statement(job, statement, &format!("{place}.{index}")).await?;
        }
        Ok(path)
    })
}

async fn run_statement(job: &Context, statement: &Statement, place: &str) -> Result<String, Exit> {
    let trial = job.state();
    let [first, second] = branches(place);
    match statement {
        Statement::Step { fails } => {
            let work = async || {
                trial.disturb(place).await?;
                trial.effects.add(place);
                if *fails {
                    Err(JobError::fail(place))
                } else {
                    Ok(place.to_owned())
                }
            };
            if trial.has_change(Scenario::InsertedStep, place) {
                job.step("new", work).await.map_err(Exit::Step)?;
            }
            let is_renamed = trial.has_change(Scenario::RenamedStep, place);
            job.step(if is_renamed { "new" } else { place }, work)
                .await
                .map_err(Exit::Step)
        }
        Statement::Io { milliseconds } => {
            match milliseconds {
                0 => yield_now().await,
                _ => sleep(Duration::from_millis(*milliseconds)).await,
            }
            trial.disturb(place).await.map_err(Exit::Run)?;
            Ok(place.to_owned())
        }
        Statement::Wait => {
            trial.awaited_signals.add(place);
            wait(job, place).await
        }
        Statement::Race => {
            trial.awaited_signals.add(place);
            let winner = tokio::select! {
                value = wait(job, &first) => value,
                value = wait(job, place) => value,
            };
            // The loser's late signal must not change a replay.
            trial.awaited_signals.add(first);
            winner
        }
        Statement::Loop(body) => {
            Ok(run_block(job, body, &first).await? + &run_block(job, body, &second).await?)
        }
        Statement::Both(left, right) => {
            let (left, right) =
                tokio::try_join!(run_block(job, left, &first), run_block(job, right, &second))?;
            Ok(left + &right)
        }
        Statement::Try(body, handler) => match run_block(job, body, &first).await {
            Err(Exit::Step(error)) if error.message() == FATAL => {
                let undo = format!("{place} undo {}", error.step());
                job.step(undo, async || Ok(())).await.map_err(Exit::Step)?;
                Err(Exit::Step(error))
            }
            Err(Exit::Step(error)) => {
                Ok(error.message().to_owned() + &run_block(job, handler, &second).await?)
            }
            other => other,
        },
    }
}

async fn wait(job: &Context, name: &str) -> Result<String, Exit> {
    let value = job.wait(name, Duration::MAX).await.map_err(Exit::Run)?;
    Ok(value.expect("the wait has no timeout"))
}

async fn interpret(program: Block, job: Context) -> Result<(), JobError> {
    job.state().consider_deploy();
    match run_block(&job, &program, "").await {
        Ok(path) => job.state().paths.add(path),
        Err(Exit::Step(error)) => return Err(error.into()),
        Err(Exit::Run(error)) => return Err(error),
    }
    Ok(())
}

/// Whenever the job is suspended, sends its signals and ends its delays. Redrives it after an expected death.
async fn drive_to_end(trial: &Trial, queue: &Queue, id: i64) {
    while let Some(job) = queue.get_job(id).await.unwrap() {
        if job.died_at.is_some() {
            let error = job.last_error.unwrap();
            let was_changed = trial.change.lock().unwrap().take().is_some();
            let expected = if was_changed {
                "the workflow has changed"
            } else {
                FATAL
            };
            assert!(error.contains(expected), "{error}");
            trial.deaths.add(error);
            queue.force_redrive(id, None).await.unwrap();
        } else if job.worker.is_none() {
            for name in trial.awaited_signals.take() {
                queue.signal(id, &name, &name).await.unwrap();
            }
            if job.run_at < i64::MAX {
                queue.run_now(id).await.unwrap();
            }
        }
        sleep(Duration::from_millis(1)).await;
    }
}

/// Returns how often the job has died.
async fn check_program(seed: u64, scenario: Scenario) -> usize {
    let mut rng = Rng::with_seed(seed);
    let program = generate(&mut rng, 2, false);
    let mut expected = Undisturbed::default();
    let path = expected.run(&program, "").unwrap();

    let trial = Arc::new(Trial::default());
    for place in expected.effects.iter().chain(&expected.io) {
        if let Some(fault) = [Fault::Retry, Fault::Snooze, Fault::Crash].get(rng.usize(..8)) {
            trial.faults.lock().unwrap().insert(place.clone(), *fault);
        } else if scenario == Scenario::Redrives && rng.bool() {
            trial.faults.lock().unwrap().insert(place.clone(), Fault::Fatal);
        }
    }
    if matches!(scenario, Scenario::RenamedStep | Scenario::InsertedStep) {
        *trial.planned_change.lock().unwrap() = Some((scenario, rng.fork()));
    }

    let clock = Clock::manual(0);
    let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
    let programs = store.tasks::<Block>().unwrap();
    let id = programs.enqueue(&program).await.unwrap();
    for early in expected.signals.iter().filter(|_| rng.u8(..3) == 0) {
        programs.queue().signal(id, early, early).await.unwrap();
    }
    loop {
        let worker = Worker::with_state(&store, Arc::clone(&trial)).strict_workflow(interpret);
        tokio::select! {
            report = worker.run_until(drive_to_end(&trial, programs.queue(), id)) => {
                assert_eq!(report.unwrap().panicked, 0);
                break;
            }
            () = trial.crash.notified() => clock.advance(3600),
        }
    }

    let mut effects = trial.effects.take();
    effects.sort();
    if scenario == Scenario::Redrives {
        // A redrive also retries a parallel failure that the handler had not reacted to yet.
        effects.dedup_by(|later, earlier| later == earlier && expected.failures.contains(earlier));
    }
    expected.effects.sort();
    assert_eq!(
        (trial.paths.take(), effects),
        (vec![path], expected.effects),
        "seed {seed}: {program:?}"
    );
    assert!(trial.faults.lock().unwrap().is_empty());
    assert!(
        trial.change.lock().unwrap().is_none(),
        "seed {seed}: the change was not reported"
    );
    trial.deaths.take().len()
}

fn count_deaths(programs: u64, scenario: Scenario) -> usize {
    let mut deaths = 0;
    for seed in 0..programs {
        run(async { deaths += check_program(seed, scenario).await });
    }
    deaths
}

#[test]
fn work_14_generated_rust_workflows_end_as_an_undisturbed_run_would() {
    assert_eq!(count_deaths(60, Scenario::Plain), 0);
}

#[test]
fn cp_17_generated_workflows_report_no_change_after_redrives() {
    assert!(count_deaths(40, Scenario::Redrives) >= 20);
}

#[test]
fn cp_18_generated_workflows_repeat_no_effect_after_a_change() {
    for scenario in [Scenario::RenamedStep, Scenario::InsertedStep] {
        assert!(count_deaths(30, scenario) >= 5);
    }
}
