//! The options of a consumer that a worker runs.

use std::time::Duration;

use crate::{
    Error, FIRST_CONSUMER_VERSION, Result, ceil_seconds, renewable, streams::versions::check_version,
};

/// The most events in a batch.
const MAX_BATCH_SIZE: usize = 10_000;

/// The default time limit for one batch. Without a limit, a handler that hangs would block its consumer, and no
/// operator could skip its event.
pub const DEFAULT_BATCH_TIMEOUT: Duration = Duration::from_mins(5);

/// Options for [`Worker::consumer_with`](crate::Worker::consumer_with).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct ConsumerOptions {
    pub(super) batch_size: usize,
    pub(super) ttl: Duration,
    pub(crate) timeout: Duration,
    pub(super) version: i64,
    pub(super) starts_at_newest: bool,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            batch_size: 100,
            ttl: Duration::from_secs(15),
            timeout: DEFAULT_BATCH_TIMEOUT,
            version: FIRST_CONSUMER_VERSION,
            starts_at_newest: false,
        }
    }
}

impl ConsumerOptions {
    /// Sets the most events in a batch: 1 to 10,000, and 100 by default. A batch also ends with the event that
    /// brings its payloads to 4 MiB.
    pub fn batch_size(self, batch_size: usize) -> Self {
        Self { batch_size, ..self }
    }

    /// Sets the time after which another replica takes over from one that has crashed. It is at least 2 seconds,
    /// and 15 by default.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Lets a batch fail with the error `timed out` after this time, which is five minutes by default.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets the version of the handler, which is 1 by default. A worker that starts with a higher one than the consumer's
    /// takes over at the first event, and shuts out the workers of all other versions (CS-28).
    pub fn version(self, version: i64) -> Self {
        Self { version, ..self }
    }

    /// Lets a consumer that does not exist yet get only the events that are published after its first start (CS-31).
    pub fn start_at_newest(self) -> Self {
        Self {
            starts_at_newest: true,
            ..self
        }
    }

    pub(super) fn check(self) -> Result<()> {
        check_version(self.version)?;
        if self.starts_at_newest && self.version != FIRST_CONSUMER_VERSION {
            return Err(Error::option(
                "version",
                "a new version replays all events, so its consumer cannot start at the newest",
            ));
        }
        if !(1..=MAX_BATCH_SIZE).contains(&self.batch_size) {
            let reason = format!("it must be from 1 to {MAX_BATCH_SIZE}, not {}", self.batch_size);
            return Err(Error::option("batch_size", reason));
        }
        if self.timeout.is_zero() {
            return Err(Error::option("timeout", "it must be positive"));
        }
        renewable("ttl", ceil_seconds(self.ttl))
    }
}
