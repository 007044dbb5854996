//! What operators see of a store and do to it (CI-*).

pub(crate) mod details;
mod engine;
pub(crate) mod inspect;
mod listing;
pub(crate) mod rewind;
mod slices;
pub(crate) mod snapshots;
mod table_sql;
mod tables;
