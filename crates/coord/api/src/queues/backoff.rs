//! The delay before a failed job is tried again (CQ-04).

use esker_db_api::random;

/// The longest delay, in seconds.
const MAX_DELAY_S: i64 = 3600;

/// Returns a random delay, in seconds, before retrying a job that has been claimed `attempts` times.
///
/// It is uniform over the integers from half of `d = min(base * 2^(attempts - 1), 3600)`, rounded up, to `d`, and at
/// least 1. `base` is the longest delay after the first attempt. With a `base` of 5, the delays are 3 to 5 seconds,
/// then 5 to 10, then 10 to 20.
pub fn backoff(attempts: i64, base: i64) -> i64 {
    let (low, high) = bounds(attempts, base);
    random(|rng| rng.i64(low..=high))
}

/// The shortest and the longest possible delay.
fn bounds(attempts: i64, base: i64) -> (i64, i64) {
    // 62 is the largest shift that keeps `1 << doublings` positive in an `i64`.
    let doublings = u32::try_from(attempts.saturating_sub(1).clamp(0, 62)).unwrap_or(0);
    let step = base.max(0).saturating_mul(1 << doublings).min(MAX_DELAY_S);
    ((step - step / 2).max(1), step.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cq_04_the_curve_doubles_to_an_hour() {
        for (attempts, base, expected) in [
            (1, 5, (3, 5)),
            (2, 5, (5, 10)),
            (3, 5, (10, 20)),
            (10, 5, (1280, 2560)),
            (11, 5, (1800, 3600)),
            (1, 1, (1, 1)),
            (1, 7200, (1800, 3600)),
            (63, 1, (1800, 3600)),
            (i64::MAX, i64::MAX, (1800, 3600)),
            (0, 5, (3, 5)),
            (i64::MIN, 0, (1, 1)),
            (3, -5, (1, 1)),
        ] {
            assert_eq!(
                bounds(attempts, base),
                expected,
                "attempts {attempts}, base {base}"
            );
        }
    }

    #[test]
    fn cq_04_every_delay_between_the_bounds_occurs() {
        let mut seen = [0_u32; 12];
        for _ in 0..4000 {
            seen[usize::try_from(backoff(2, 5)).unwrap()] += 1;
        }
        for (delay, count) in seen.into_iter().enumerate() {
            assert_eq!((5..=10).contains(&delay), count > 0, "{delay} came {count} times");
        }
    }
}
