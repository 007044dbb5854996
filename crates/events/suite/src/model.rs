//! The model test: generated histories go to an engine and to memory, and every outcome, result, count, figure and
//! observed change must be equal, order included.

mod run;
mod scene;
mod seen;
mod step;

use std::ops::Range;

pub use esker_testing::histories::Failure;
use esker_testing::{histories, rules::block_on, thorough::sample};
pub(crate) use scene::WORDS;
pub use scene::{Profile, Scene};
use step::History;

use crate::{Engine, engine::open};

/// The seeds of the histories of a thorough run. An ordinary run takes a [`sample`].
pub const SEEDS: Range<u64> = 0..40;

/// The bit of a seed that puts rooms into its history.
const WITH_ROOMS: u64 = 1 << 32;

/// The number of steps in a history.
pub const STEPS: usize = 80;

/// Runs the histories of these seeds, `steps` each, on an engine and on memory, and stops at the first on which
/// they differ.
pub async fn run_model<E: Engine>(
    seeds: impl IntoIterator<Item = u64>,
    steps: usize,
) -> Result<(), Box<Failure>> {
    let run = |history: History| async move { run::run(open::<E>, &history).await };
    histories::compare(seeds, steps, run).await
}

/// Runs the histories that `ESKER_MODEL_SEEDS` [names](histories::seeds), or [`SEEDS`].
///
/// # Panics
///
/// Panics when engine and memory differ, with the seed and the shortest history that shows it, and when the variable is
/// malformed.
pub fn check_model<E: Engine>() {
    check::<E>(0);
}

/// The same for histories in which the store begins to give audiences.
///
/// # Panics
///
/// Panics as [`check_model`] does.
pub fn check_rooms<E: Engine>() {
    check::<E>(WITH_ROOMS);
}

fn check<E: Engine>(first_seed: u64) {
    // One by one, so that a test that hangs differs from many that take their time.
    for seed in histories::seeds(sample(SEEDS)) {
        if let Err(failure) = block_on(run_model::<E>([first_seed | seed], STEPS)) {
            panic!("{failure}");
        }
    }
}
