//! What operators see of a store and do to it (CI-*).
//!
//! - `slices.rs`: redrives, purges, sweeps and trims that let other writers in.
//! - `declarations.rs`: the settings and schedules in an app's code.
//! - `findings.rs`: lagging counters, old snapshots, and the reasons for which a queue waits.
//! - `progress.rs`: whether a queue is failing, or has lost its worker.

pub(crate) mod declarations;
pub(crate) mod findings;
pub(crate) mod progress;
pub(crate) mod slices;
