//! Streams: ordered events, and the saved offsets of their consumers (CS-*).

pub(crate) mod engine;
pub(crate) mod event;
pub(crate) mod offset_advance;
pub(crate) mod status;
