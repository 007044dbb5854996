//! What operators see of a store and do to it (CI-*).
//!
//! - `inspect.rs` and `details.rs`: the numbers of a store, and the details of its jobs.
//! - `slices.rs`: redrives, purges, sweeps and trims that let other writers in.
//! - `declarations.rs`: the settings and schedules in an app's code.
//! - `rewind.rs`: what a clock that is set back leaves behind. `tables.rs`: the rows that a copy moves between engines.
//!
//! `counters.rs` finds counters that would repeat a number, and `old_snapshot.rs` finds transactions that keep
//! PostgreSQL from removing deleted rows. `engine.rs` has the calls that a storage engine provides for all of this. Ids
//! such as `CI-01` name rules in `docs/contracts/coordination.md`.

pub(crate) mod counters;
pub(crate) mod declarations;
pub(crate) mod details;
pub(crate) mod engine;
pub(crate) mod inspect;
pub(crate) mod old_snapshot;
pub(crate) mod rewind;
pub(crate) mod slices;
pub(crate) mod tables;
