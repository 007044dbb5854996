//! The counters of live delivery, for metrics and tests.

use esker_db_api::Counter;

/// Totals since the start. Each only grows.
#[derive(Debug, Default)]
pub struct Counters {
    /// Accepted events that were dispatched.
    pub events: Counter,
    /// Candidates that the filter index found for these events (LIVE-03).
    pub candidates: Counter,
    /// Candidates with a filter that matched.
    pub matches: Counter,
    /// Events delivered to a sink or an observation.
    pub deliveries: Counter,
    /// Connections closed because their outgoing buffer was full (LIVE-12).
    pub overflows: Counter,
    /// Observations ended because they did not keep up (LIVE-15).
    pub lagged: Counter,
    /// Sinks dropped because they panicked.
    pub panics: Counter,
    /// Commits that had to wait because the dispatcher was behind.
    pub waits: Counter,
}
