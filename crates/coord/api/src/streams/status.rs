//! How far consumers are behind, and why, for the dashboard, the metrics and `esker doctor` (CI-23).
//!
//! After a batch fails, its events are retried one at a time, which narrows the failure to one event.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{LocalName, Name};

/// The most consumers that a page or the metrics show.
pub const MAX_LISTED_CONSUMERS: u32 = 100;

/// A batch that the handler of a consumer has failed on (CS-15).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerFailure {
    /// The name of the stream.
    pub stream: String,
    /// The name of the consumer.
    pub consumer: String,
    /// The offset of the batch's first event.
    pub first_offset: i64,
    /// The offset of its last event. It equals the first once the failure is narrowed to one event.
    pub last_offset: i64,
    /// The number of failures since the consumer has last moved.
    pub attempt: i64,
    /// The handler's error.
    pub error: String,
}

impl ConsumerFailure {
    /// A failure of a batch, whose error is still empty.
    #[doc(hidden)]
    pub fn new(stream: &Name, consumer: &LocalName, offsets: RangeInclusive<i64>, attempt: i64) -> Self {
        Self {
            stream: stream.to_string(),
            consumer: consumer.to_string(),
            first_offset: *offsets.start(),
            last_offset: *offsets.end(),
            attempt,
            error: String::new(),
        }
    }

    /// Reads the stored form. A damaged one counts as none, because the next attempt replaces it.
    #[doc(hidden)]
    pub fn from_json(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }
}

/// Selects and orders consumers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsumerQuery {
    /// Those of one stream, by name.
    OfStream {
        /// The stream.
        stream: Name,
        /// Only consumers whose names sort after this one are returned.
        after: String,
    },
    /// Those that have a failure, by stream and name.
    Failing,
    /// All of them: first the failing ones, and then those with the oldest unread events.
    Slowest,
}

/// The state of one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerStatus {
    /// The name of its stream.
    pub stream: String,
    /// Its own name.
    pub name: String,
    /// Its saved offset.
    pub offset: i64,
    /// The number of stored events after that offset.
    pub unread: i64,
    /// The number of events after that offset that were trimmed (CS-10).
    pub missed: i64,
    /// The seconds since its next event was published, or 0 if it has none.
    pub lag_s: i64,
    /// The version of the workers that may run it.
    pub version: i64,
    /// True while it is paused.
    pub is_paused: bool,
    /// Its failure at that offset.
    pub failure: Option<ConsumerFailure>,
}

impl ConsumerStatus {
    /// The name of the lock that a worker holds while it runs this consumer.
    pub fn lock_name(&self) -> Name {
        Name::consumer_lock(&self.stream, &self.name)
    }
}
