//! Schedules, which enqueue a job at each of their due times (CD-*).
//!
//! `spec.rs` and `cron.rs` compute those times, and `scheduler.rs` fires them on the leader.

mod cron;
pub(crate) mod engine;
pub(crate) mod schedule;
pub(crate) mod scheduler;
pub(crate) mod spec;
