//! Transactions: jobs, events and offsets that commit with the caller's own writes (CT-*).
//!
//! `effects.rs` has those changes. `foreign.rs` joins the transactions of other libraries.

pub(crate) mod effects;
pub(crate) mod engine;
pub mod foreign;
pub(crate) mod transaction;
