//! The lines of the health report (RELAY-107).

pub use esker_support::finding::{Finding, Level};

/// A health check of the program that runs the relay. It may block.
pub(crate) type Probe = std::sync::Arc<dyn Fn() -> Finding + Send + Sync>;
