//! Synchronisations with a scripted relay. Tokio's clock is paused, so an hour of back-off takes no time.
// An unexpected error fails the test.
#![allow(clippy::unwrap_used)]

mod client;
mod downloading;
mod histories;
mod holding;
mod mirroring;
mod sources;
mod support;
mod uploading;
mod withdrawals;
