//! Growing pauses between attempts.

use std::time::Duration;

use fastrand::Rng;

use crate::random::random;

/// Exponential back-off with jitter. Each pause is twice as long as the last, up to a limit. Half of it is random, so
/// that many clients do not try again at the same moment.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    pauses_since_reset: u32,
}

impl Backoff {
    /// A back-off whose pauses grow from at most `first` to at most `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            pauses_since_reset: 0,
        }
    }

    /// Returns the length of the next pause.
    pub fn pause(&mut self) -> Duration {
        // 31 is the largest shift that fits the `u32` factor.
        let step = self.first.saturating_mul(1 << self.pauses_since_reset.min(31));
        self.pauses_since_reset = self.pauses_since_reset.saturating_add(1);
        step.min(self.longest).mul_f64(0.5 + random(Rng::f64) / 2.0)
    }

    /// Waits for the next pause, in real time. It needs no runtime.
    pub async fn wait(&mut self) {
        crate::sleep(self.pause()).await;
    }

    /// The number of pauses since the last reset.
    pub fn taken(&self) -> u32 {
        self.pauses_since_reset
    }

    /// Starts again with the shortest pause.
    pub fn reset(&mut self) {
        self.pauses_since_reset = 0;
    }
}

/// From 20 ms to 5 s, for a database that has failed.
impl Default for Backoff {
    fn default() -> Self {
        Self::new(Duration::from_millis(20), Duration::from_secs(5))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn pauses_grow_to_a_limit_with_jitter_and_start_again() {
        let first = Duration::from_millis(20);
        let longest = Duration::from_secs(5);
        let mut backoff = Backoff::new(first, longest);
        let mut step = first;
        let mut pauses = HashSet::new();
        for _ in 0..100 {
            let pause = backoff.pause();
            assert!(pause >= step / 2 && pause <= step, "{pause:?} of {step:?}");
            pauses.insert(pause);
            step = (step * 2).min(longest);
        }
        assert!(pauses.len() > 50);
        assert_eq!(backoff.taken(), 100);
        backoff.reset();
        assert!(backoff.pause() <= first);
    }
}
