//! Tests of the engine on SQLite, beyond the suite for all engines.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "the names of tests document them, and tests fail by panicking"
)]

mod claims_ahead;
mod costs;
mod counters;
mod idempotency;
mod job_options;
mod joined;
mod locks;
mod options;
mod plain_sql;
mod processes;
mod schedules;
mod sharing;
mod slices;
mod streams;
mod support;
mod upgrade;
mod wakes;
