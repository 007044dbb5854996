//! Live delivery from the commit to the connection, with each interleaving forced.

#![allow(clippy::unwrap_used, reason = "a test that fails says where")]

mod answers;
mod bounds;
mod closing;
mod dispatch;
mod interleavings;
mod live_queries;
mod observe;
mod support;
