//! The model test: it runs generated histories on an engine and on memory, and compares all answers and the stored
//! data.

mod controls;
mod generate;
mod read;
mod run;
mod same;
mod step;
mod transaction;

use std::ops::Range;

use esker_coord_runtime::BoxFuture;
pub use esker_testing::histories::Failure;
use esker_testing::{histories, thorough::sample};

use crate::{Engine, World, block_on};
use step::History;

/// The seeds of the histories of a thorough run. An ordinary run takes a [`sample`].
pub const SEEDS: Range<u64> = 0..40;

/// From this seed on, every other thousand histories use queue settings and the steps of jobs. A run has as
/// many of them.
const CONTROLLED: u64 = 1000;

/// The number of steps of a history.
pub const STEPS: usize = 60;

/// Opens a new store of the engine under test.
type Open = fn() -> BoxFuture<'static, World>;

/// Runs the histories of these seeds on the engine and on memory, and stops at the first difference.
pub async fn run_model<E: Engine>(seeds: Range<u64>, steps: usize) -> Result<(), Box<Failure>> {
    let open: Open = || Box::pin(World::open::<E>());
    let run = |history: History| async move { run::run(open, &history).await };
    histories::compare(seeds, steps, run).await
}

/// Runs the histories of the seeds in `ESKER_MODEL_SEEDS` ([format](histories::seeds)), or of [`SEEDS`].
///
/// # Panics
///
/// Panics if the engine and memory differ. The message has the seed and the shortest history that shows the difference.
/// Also when the variable is malformed.
pub fn check_model<E: Engine>() {
    check_seeds::<E>(SEEDS);
}

/// The same for histories with queue settings and the steps of jobs.
pub fn check_controls<E: Engine>() {
    check_seeds::<E>(CONTROLLED..CONTROLLED + SEEDS.end);
}

fn check_seeds<E: Engine>(usual: Range<u64>) {
    // Each seed has its own time limit, so that a slow run differs from one that hangs.
    for seed in histories::seeds(sample(usual)) {
        block_on(Box::pin(async move {
            if let Err(failure) = run_model::<E>(seed..seed + 1, STEPS).await {
                panic!("{failure}");
            }
        }));
    }
}
