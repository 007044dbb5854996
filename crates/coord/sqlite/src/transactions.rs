//! Transactions, the store's own and those of an application (CT-*).

pub(crate) mod effects;
mod engine;
pub(crate) mod joined;
pub(crate) mod transaction;
