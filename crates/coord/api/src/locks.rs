//! Locks, which expire and have fences (CL-*). `lease.rs` renews them, and the claims of jobs too.

pub(crate) mod lease;
pub(crate) mod lock;
