//! Locks, which expire and have fences (CL-*).

pub(crate) mod engine;
