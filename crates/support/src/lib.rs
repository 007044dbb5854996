//! Internal to Esker. Helpers that the relay and the coordination store share. They may change in any release.
#![doc(hidden)]

pub mod files;
#[cfg(feature = "findings")]
pub mod finding;
pub mod format;
#[cfg(feature = "terminal")]
pub mod output;
pub mod prometheus;
pub mod redact;
#[cfg(feature = "terminal")]
pub mod table;
pub mod text;
#[cfg(feature = "terminal")]
pub mod time;
