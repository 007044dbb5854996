//! What operators see of a store and do to it (CI-*).

mod counters;
pub(crate) mod details;
mod engine;
pub(crate) mod inspect;
mod listing;
#[cfg(test)]
mod listing_cost;
pub(crate) mod rewind;
pub(crate) mod slices;
mod tables;
