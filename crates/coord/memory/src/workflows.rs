//! Workflows: the steps of jobs, and their children (CP-*).

mod engine;
pub(crate) mod step_calls;
pub(crate) mod steps;
