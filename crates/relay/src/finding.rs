//! The lines of the health report (RELAY-107).
//!
//! A `Finding` is one line: the result of one check, with a `Level` that says how serious it is.

pub use esker_support::finding::{Finding, Level};

/// A health check of the program that runs the relay. It may block.
pub(crate) type Probe = std::sync::Arc<dyn Fn() -> Finding + Send + Sync>;
