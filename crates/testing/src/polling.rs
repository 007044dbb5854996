//! Polling with a deadline, so that a condition that never changes fails its test with a reason instead of hanging it.

use std::time::Duration;

/// How long a test polls before it fails. No test that passes depends on it.
pub const MAX_WAIT: Duration = Duration::from_mins(1);

/// Polls while a condition holds, and panics after [`MAX_WAIT`]. The condition may await. An optional
/// second expression runs between two polls, such as `yield_now().await`.
#[macro_export]
macro_rules! poll_while {
    ($condition:expr $(, $between:expr)? $(,)?) => {{
        let began = ::std::time::Instant::now();
        while $condition {
            let waited = began.elapsed();
            assert!(waited < $crate::polling::MAX_WAIT, "still true after {waited:?}: {}", stringify!($condition));
            $($between;)?
            // A long poll leaves the processor to whatever it waits for.
            if waited.as_millis() >= 20 {
                ::std::thread::sleep(::std::time::Duration::from_millis(1));
            }
        }
    }};
}
