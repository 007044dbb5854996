//! The size of a test run. With `ESKER_TEST_THOROUGH=1`, the same tests use more seeds, rounds and data.

use std::{env, ops::Range};

/// Returns the first value in an ordinary run, and the second in a thorough one.
///
/// # Panics
///
/// Panics if the variable is neither 0 nor 1.
pub fn scaled<T>(ordinary: T, thorough: T) -> T {
    match &*env::var_os("ESKER_TEST_THOROUGH")
        .unwrap_or_default()
        .to_string_lossy()
    {
        "" | "0" => ordinary,
        "1" => thorough,
        other => panic!("ESKER_TEST_THOROUGH is {other:?}; expected 0 or 1"),
    }
}

/// Returns the first fifth of these seeds or rounds, rounded up, or all of them in a thorough run.
pub fn sample(all: Range<u64>) -> Range<u64> {
    scaled(all.start..all.start + (all.end - all.start).div_ceil(5), all)
}
