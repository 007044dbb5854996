//! Workflows: the steps of jobs, and their children (CP-*).

mod engine;
mod reading;
pub(crate) mod repair;
pub(crate) mod steps;
