//! Wakes: hints that something has committed (CW-*).
//!
//! `channels.rs` names the store's own channels, and `wait.rs` waits for a wake or a time.

pub(crate) mod change_signal;
pub mod channels;
pub(crate) mod engine;
pub(crate) mod wait;
