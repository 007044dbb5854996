//! The length of a deferral (CW-11, CW-12).

use std::time::Duration;

use esker_db_api::random;

use super::Deferral;

/// The fixed part of a standby, in round trips to the database. It gives the worker that looks at once the time for its
/// claim, its poll and its announcement.
const HEAD_START_ROUND_TRIPS: u32 = 3;
const MIN_HEAD_START: Duration = Duration::from_millis(10);
const MAX_HEAD_START: Duration = Duration::from_millis(100);

/// The range of the random part of a standby, in round trips. It is wide enough that the first worker to look can
/// usually announce before the other waits end.
const SPREAD_ROUND_TRIPS: u32 = 20;
const MIN_SPREAD: Duration = Duration::from_millis(100);
const MAX_SPREAD: Duration = Duration::from_millis(400);

/// A worker's load grows from 0 towards 1 with its running jobs, and is 0.5 with this many.
const HALF_LOAD_JOBS: usize = 4;

/// A load of 1 adds this multiple of the spread to a wait, so that chance rarely puts a loaded worker first.
const BUSY_SPREADS: f64 = 2.0;

/// The longest time for which a busy worker yields.
const MAX_YIELD: Duration = Duration::from_millis(10);

/// Returns the length of a deferral. It grows with the load, and a standby is partly random.
pub(super) fn draw_wait(deferral: Deferral, running: usize, round_trip: Duration) -> Duration {
    let jobs = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
    let load = jobs(running) / jobs(running + HALF_LOAD_JOBS);

    if deferral == Deferral::Yield {
        return MAX_YIELD.mul_f64(load);
    }

    let head_start = (round_trip * HEAD_START_ROUND_TRIPS).clamp(MIN_HEAD_START, MAX_HEAD_START);
    let spread = (round_trip * SPREAD_ROUND_TRIPS).clamp(MIN_SPREAD, MAX_SPREAD);
    // The square root makes short waits rare, so that the first to look can announce before many follow.
    head_start + spread.mul_f64(BUSY_SPREADS * load + random(|rng| rng.f64().sqrt()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the longest of many waits, in milliseconds and rounded up.
    fn longest_wait_ms(deferral: Deferral, running: usize, round_trip: Duration) -> u128 {
        let waits = (0..2000).map(|_| draw_wait(deferral, running, round_trip));
        waits.max().unwrap().as_micros().div_ceil(1000)
    }

    #[test]
    fn cw_11_the_longest_standby_depends_on_the_load_and_on_the_duration_of_polls() {
        let fast = Duration::from_millis(1);
        let slow = Duration::from_secs(9);
        for (running, round_trip, limit_ms) in [
            (0, fast, 110),
            (0, slow, 500),
            (10_000, fast, 310),
            (10_000, slow, 1300),
        ] {
            let longest = longest_wait_ms(Deferral::Standby, running, round_trip);
            assert!(
                (limit_ms * 98 / 100..=limit_ms).contains(&longest),
                "{longest} of {limit_ms} ms"
            );
        }
    }

    #[test]
    fn cw_12_a_busy_worker_yields_for_3_to_10_ms() {
        assert_eq!(draw_wait(Deferral::Yield, 2, Duration::ZERO).as_millis(), 3);
        assert_eq!(longest_wait_ms(Deferral::Yield, 10_000, Duration::ZERO), 10);
    }
}
