//! Transactions, the store's own and those of an application (CT-*).

pub(crate) mod lock_manager;
pub(crate) mod transaction;
