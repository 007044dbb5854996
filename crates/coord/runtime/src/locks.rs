//! Locks, which expire and have fences (CL-*).
//!
//! - `lock.rs` is the plain lock, and `guard.rs` the one that renews and releases itself.
//! - `lease.rs` renews them, and the claims of jobs too.
//! - `waiter.rs` waits in a lock's line.
//! - `cleanup.rs` releases locks and leaves lines in the background.
//!
//! A *fence* is a fencing token: a number that increases with each new holder, so that late writes of an earlier holder
//! can be rejected. A lock's *line* is its queue of waiters. A *claim* is a worker's temporary hold on a job.

pub(crate) mod cleanup;
pub(crate) mod guard;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod waiter;
