//! Generated workflows end as an undisturbed run would, through suspensions, retries and crashes. The
//! statements are those of `packages/tests/test_python_generated.py`. A statement's place is its name.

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
use tokio::{sync::Notify, task::yield_now};

use crate::{worker::Log, world::run};

#[derive(Debug, Serialize, Deserialize)]
enum Statement {
    Step {
        fails: bool,
    },
    /// Work outside of a step.
    Io,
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
        2 => Statement::Io,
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
                        return Err(place);
                    }
                    place
                }
                Statement::Io => {
                    self.io.push(place.clone());
                    place
                }
                Statement::Wait | Statement::Race => place,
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
}

#[derive(Default)]
struct Trial {
    /// Each fault happens once.
    faults: Mutex<BTreeMap<String, Fault>>,
    crash: Notify,
    effects: Log,
    awaited_signals: Log,
    paths: Log,
}

impl Trial {
    async fn disturb(&self, place: &str) -> Result<(), JobError> {
        let fault = self.faults.lock().unwrap().remove(place);
        match fault {
            None => Ok(()),
            Some(Fault::Retry) => Err(JobError::retry("disturbed")),
            Some(Fault::Snooze) => Err(JobError::snooze(1)),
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
            job.step(place, work).await.map_err(Exit::Step)
        }
        Statement::Io => {
            yield_now().await;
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
    match run_block(&job, &program, "").await {
        Ok(path) => job.state().paths.add(path),
        Err(Exit::Step(error)) => return Err(error.into()),
        Err(Exit::Run(error)) => return Err(error),
    }
    Ok(())
}

/// Whenever the job is suspended, sends its signals and ends its delays.
async fn drive_to_end(trial: &Trial, queue: &Queue, id: i64) {
    while let Some(job) = queue.get_job(id).await.unwrap() {
        assert_eq!(job.died_at, None, "{:?}", job.last_error);
        if job.worker.is_none() {
            for name in trial.awaited_signals.take() {
                queue.signal(id, &name, &name).await.unwrap();
            }
            if job.run_at < i64::MAX {
                queue.run_now(id).await.unwrap();
            }
        }
        yield_now().await;
    }
}

async fn check_program(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let program = generate(&mut rng, 2, false);
    let mut expected = Undisturbed::default();
    let path = expected.run(&program, "").unwrap();

    let trial = Arc::new(Trial::default());
    for place in expected.effects.iter().chain(&expected.io) {
        if let Some(fault) = [Fault::Retry, Fault::Snooze, Fault::Crash].get(rng.usize(..8)) {
            trial.faults.lock().unwrap().insert(place.clone(), *fault);
        }
    }

    let clock = Clock::manual(0);
    let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
    let programs = store.tasks::<Block>().unwrap();
    let id = programs.enqueue(&program).await.unwrap();
    loop {
        let worker = Worker::with_state(&store, Arc::clone(&trial)).workflow(interpret);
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
    expected.effects.sort();
    assert_eq!(
        (trial.paths.take(), effects),
        (vec![path], expected.effects),
        "seed {seed}: {program:?}"
    );
    assert!(trial.faults.lock().unwrap().is_empty());
}

#[test]
fn work_14_generated_rust_workflows_end_as_an_undisturbed_run_would() {
    for seed in 0..60 {
        run(check_program(seed));
    }
}
