//! Transactions, the store's own and those of an application (CT-*).

mod engine;
pub(crate) mod joined;
pub(crate) mod transaction;
