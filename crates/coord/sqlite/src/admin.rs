//! What operators see of a store and do to it (CI-*).

mod counters;
pub(crate) mod details;
mod engine;
pub(crate) mod inspect;
pub(crate) mod rewind;
pub(crate) mod slices;
mod tables;
