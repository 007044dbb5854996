//! What operators see of a store and do to it (CI-*).
//!
//! - `inspect.rs`, `job_lists.rs` and `activity.rs`: the numbers of a store. `details.rs` and `wait_reasons.rs`: one job.
//! - `slices.rs`: the calls behind bulk operations. `tables.rs`: the rows that a copy moves between engines.
//! - `rewind.rs`: what a clock that is set back leaves behind.
//! - `counters.rs`: counters that would repeat a number. `old_snapshot.rs`: transactions that keep PostgreSQL from removing
//!   deleted rows.

pub(crate) mod activity;
pub(crate) mod counters;
pub(crate) mod details;
pub(crate) mod engine;
pub(crate) mod inspect;
pub(crate) mod job_lists;
pub(crate) mod old_snapshot;
pub(crate) mod rewind;
pub(crate) mod slices;
pub(crate) mod tables;
pub(crate) mod wait_reasons;
