//! A seeded simulation of workers (`docs/internals/testing.md`).
//!
//! Each history runs the real worker, replay, scheduler and locks in several processes, on one thread and in
//! simulated time. The same seed gives the same history.
//!
//! # Code map
//!
//! - `scenario.rs` draws what happens: enqueues, stops, freezes, crashes, outages and deploys.
//! - `app.rs` is the code of each process, and `cluster.rs` runs those processes by the time of `clock.rs`.
//! - `faults.rs` is the layer around an engine. `network.rs` draws its faults, and a test's [`Script`] orders them.
//! - `history.rs` records what has happened, and `checks.rs` holds that to the contract.
//! - `lock_guards.rs` is a separate scenario, in which many tasks compete for one lock.
//! - `sharing.rs` is a separate scenario without faults, in which workers share steady traffic.
//! - `following.rs` is a separate scenario, in which readers share the reads of a stream.

// An unexpected error fails the test.
#![allow(clippy::unwrap_used)]

mod app;
mod checks;
mod clock;
mod cluster;
mod faults;
mod following;
mod history;
mod lock_guards;
mod network;
mod scenario;
mod sharing;

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::Store;
use esker_db_api::seed_random;
use tokio::runtime::Handle;

pub use checks::{Violation, check};
use clock::{Pace, SimulatedClock};
use cluster::Cluster;
pub use faults::{
    FaultyEngine,
    script::{Fault, Script},
};
pub use following::simulate_readers;
pub use history::History;
pub use lock_guards::simulate_lock_guards;
pub use sharing::{Costs, Traffic};

/// Runs the history of a seed over the memory engine, in simulated time.
pub fn simulate(seed: u64) -> History {
    let _clock = SimulatedClock::start();
    seed_random(seed);

    let engine = MemoryEngine::open(Options::default());
    let connect = || Store::new(engine.open_again());
    scenario::run(seed, Cluster::simulated(), Pace::Simulated, &connect)
}

/// Runs the history of a seed in real time, at ten times its speed. `connect` opens the store for a process, and
/// the store's calls run on `runtime`.
pub fn run_in_real_time(seed: u64, runtime: &Handle, connect: &dyn Fn() -> Store) -> History {
    scenario::run(seed, Cluster::real(runtime.clone()), Pace::Real, connect)
}
