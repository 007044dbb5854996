//! What operators see of a store and do to it (CI-*).

mod engine;
pub(crate) mod inspect;
mod slices;
