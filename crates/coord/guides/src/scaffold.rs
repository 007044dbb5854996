//! The code around a guide's fragments: the first program of `docs/jobs/rust.md`, with a manual clock.
//!
//! A *fragment* is a Rust block of a guide that is not a whole program. `build.rs` joins a page's fragments into one
//! function, which calls `set_up` first, `run_jobs` after each fragment, and `check_remaining_jobs` last.

use std::path::Path;

use esker_coord::{
    Clock, Store,
    sqlite::{Settings, SqliteEngine},
};
pub(crate) use esker_coord::{JobContext, JobError, Task, Worker};
pub(crate) use serde::{Deserialize, Serialize};

use crate::Outcome;

#[derive(Serialize, Deserialize)]
pub(crate) struct Greet {
    pub(crate) name: String,
}

impl Task for Greet {
    const QUEUE: &str = "greet";
}

pub(crate) async fn greet(task: Greet, _: JobContext) -> Result<(), JobError> {
    println!("Hello, {}", task.name);
    Ok(())
}

pub(crate) fn set_up() -> esker_coord::Result<(Store, Worker, Clock)> {
    let clock = Clock::manual(Clock::system().now());
    let settings = Settings {
        clock: clock.clone(),
        ..Settings::default()
    };

    let store = Store::new(SqliteEngine::open(Path::new("app.db"), settings)?);
    let worker = Worker::new(&store).task(greet);
    Ok((store, worker, clock))
}

/// Runs the ready jobs, and those that are ready two days later, so that delayed jobs run too.
pub(crate) async fn run_jobs<S: Send + Sync + 'static>(worker: &Worker<S>, clock: &Clock) -> Outcome {
    worker.run_ready().await?;
    clock.advance(2 * 86_400);
    worker.run_ready().await?;
    Ok(())
}

/// Checks that every job is done, except those whose death the guide shows.
pub(crate) async fn check_remaining_jobs(store: &Store, expected_dead: u64) -> Outcome {
    let queues = store.inspect().await?.queues;
    for queue in &queues {
        assert_eq!(queue.ready + queue.scheduled + queue.running, 0, "{queue:?}");
    }

    let dead: u64 = queues.iter().map(|queue| queue.dead).sum();
    assert_eq!(dead, expected_dead, "{queues:?}");
    Ok(())
}
