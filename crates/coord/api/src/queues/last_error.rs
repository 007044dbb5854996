//! The texts that the store itself writes to [`Job::last_error`](crate::Job::last_error) (CQ-05).

/// The job ran out of attempts, and no worker reported an error.
pub const MAX_ATTEMPTS: &str = "max attempts exceeded";
/// A worker failed the job without an error.
pub const FAILED: &str = "failed";
/// The job expired before it was claimed.
pub const EXPIRED: &str = "expired";
/// The handler took longer than its timeout.
pub const TIMED_OUT: &str = "timed out";
