//! The engine on a real server.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "tests are described by their names, and fail by panicking"
)]

mod batch_claims;
mod clock;
mod components;
mod contract;
mod counters;
mod dispatching;
mod failing_over;
mod faults;
mod idempotency;
mod inspect;
mod isolation;
mod job_options;
mod joining;
mod key_locks;
mod keys;
mod locks;
mod lost_clients;
mod old_snapshots;
mod open;
mod options;
mod plain_sql;
mod processes;
mod queues;
mod quiet_queues;
mod schedules;
mod serializable;
mod standby;
mod steps;
mod stream_locks;
mod streams;
mod support;
mod table_locks;
mod upgrade;
mod wakes;
mod workers;
