//! The library as an app uses it.
#![cfg(feature = "sqlite")]
#![allow(clippy::unwrap_used)]

mod conventions;
mod costs;
mod duplicates;
mod live;
mod presets;
mod processes;
#[cfg(feature = "serde")]
mod serialization;
mod support;
#[cfg(feature = "sync")]
mod syncing;
