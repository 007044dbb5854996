//! Workflows: the steps of jobs, and their children (CP-*).

mod engine;
pub(crate) mod repair;
pub(crate) mod step_batches;
pub(crate) mod steps;
