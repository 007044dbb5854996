//! Wakes: hints that something has committed (CW-*). `channels.rs` names the store's own channels.

pub mod channels;
pub(crate) mod engine;
