//! Waiting for a wake or a time (CW-*).

pub(crate) mod change_signal;
pub(crate) mod wait;
