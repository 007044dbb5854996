//! Streams: ordered events, and the saved offsets of their consumers (CS-*).

pub(crate) mod receiver;
pub(crate) mod stream;
