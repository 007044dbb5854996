//! The one source of randomness for jitter, tokens and names. It is not for secrets.
//!
//! The operating system seeds it. `fastrand`'s own generator is not used, because an application can seed that. All
//! processes of the application would then draw the same tokens.

use std::{
    cell::RefCell,
    hash::{BuildHasher as _, RandomState},
};

use fastrand::Rng;

thread_local! {
    static GENERATOR: RefCell<Rng> = RefCell::new(Rng::with_seed(RandomState::new().hash_one(0)));
}

/// Draws from this thread's generator.
pub fn random<T>(draw: impl FnOnce(&mut Rng) -> T) -> T {
    GENERATOR.with_borrow_mut(draw)
}

/// Makes this thread's numbers repeatable, for a simulation.
pub fn seed_random(seed: u64) {
    GENERATOR.set(Rng::with_seed(seed));
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn cq_03_an_app_that_seeds_fastrand_gets_other_tokens_in_each_copy() {
        let draw = || {
            fastrand::seed(7);
            random(|rng| rng.u64(..))
        };
        let [first, second] = [(); 2].map(|()| thread::spawn(draw).join().unwrap());
        assert_ne!(first, second);
    }
}
