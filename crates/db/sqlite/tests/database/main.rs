//! The handle as its components use it.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "the names of tests document them, and tests fail by panicking"
)]

mod adopting;
mod application;
mod compacting;
mod files;
mod flushing;
mod held;
mod lending;
mod open;
mod pacer;
mod pairing;
mod pairing_model;
mod processes;
mod readers;
mod support;
mod wakes;
mod wal;
mod writer;
