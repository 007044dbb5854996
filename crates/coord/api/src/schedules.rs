//! Schedules, which enqueue a job at each of their due times (CD-*). `spec.rs` and `cron.rs` compute those times.

pub(crate) mod cron;
pub(crate) mod engine;
pub(crate) mod query;
pub(crate) mod schedule;
pub(crate) mod spec;
