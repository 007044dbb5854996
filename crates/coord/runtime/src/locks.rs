//! Locks, which expire and have fences (CL-*).
//!
//! - `lock.rs` is the plain lock, and `guard.rs` the one that renews and releases itself.
//! - `lease.rs` renews them, and the claims of jobs too.
//! - `waiter.rs` waits in a lock's line.
//! - `cleanup.rs` releases locks and leaves lines in the background.
//!
//! A lock's *line* is its queue of waiters in the database.

pub(crate) mod cleanup;
pub(crate) mod guard;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod waiter;
