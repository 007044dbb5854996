//! Streams: ordered events, and the saved offsets of their consumers (CS-*).

pub(crate) mod batch;
pub(crate) mod engine;
pub(crate) mod feed;
mod managing;
pub(crate) mod receiver;
pub(crate) mod status;
pub(crate) mod stream;
