//! The check that no counter of a store is below a number in use (DB-33).
//!
//! A store takes job ids and the offsets of streams from counters. A counter that lags would give a new job or event
//! the number of an existing one. `esker check` runs this check.

use std::fmt;

/// A counter that would hand out a number again.
#[derive(Debug, Clone)]
pub struct LaggingCounter {
    /// What it counts, such as `job ids`.
    pub name: String,
    /// The stream, if it counts offsets.
    pub stream: Option<String>,
    /// The number after which it continues.
    pub value: i64,
    /// The greatest number in use.
    pub used: i64,
}

impl fmt::Display for LaggingCounter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the counter of {}", self.name)?;
        if let Some(stream) = &self.stream {
            write!(formatter, " in the stream {stream:?}")?;
        }
        write!(formatter, " is at {}, but {} is in use", self.value, self.used)
    }
}
