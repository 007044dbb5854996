//! Idempotency keys (CJ-32 to CJ-35). Such a key names a request: while a queue remembers it, another enqueue with that
//! key stores nothing, and returns the first job's id.
//!
//! Each engine has a table of keys. A row names its job, and has a flag `has_ended` and a time `due_at`:
//!
//! - Acknowledging the job as done sets the flag, and the key then expires at `due_at`.
//! - While the flag is unset, `due_at` is when a worker next checks whether the job still exists. If the job is gone,
//!   that worker sets the flag.
//!
//! So the code that cancels or purges jobs need not know about keys. At worst, it makes a key last longer.

/// How long a key outlives its job by default, in seconds. The engines' SQL repeats both constants.
pub(crate) const DEFAULT_TTL_S: i64 = 86_400;

/// The shortest time between two checks whether a key's job still exists, in seconds.
pub const MIN_KEY_CHECK_INTERVAL_S: i64 = 3600;
