//! Transactions, the store's own and those of an application (CT-*).

mod engine;
pub(crate) mod lock_manager;
pub(crate) mod transaction;
