//! The options of queues (CQ-01), and checks of numbers (CX-05).

use std::time::Duration;

use crate::{Error, Result};

/// Options for a queue's jobs.
///
/// Each job keeps the options that its queue had when it was enqueued, so a change affects only later jobs.
/// `Store::queue` rejects zero and negative values (CX-05). The methods round a duration up to
/// whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueOptions {
    /// Seconds until a claim expires without a heartbeat. Default 300.
    pub visibility_timeout_s: i64,
    /// The maximum number of times a job can be claimed. Default 3.
    pub max_attempts: i64,
    /// Seconds before the first retry. The delay doubles with each attempt (CQ-04). Default 5.
    pub backoff_base_s: i64,
    /// How long a dead job is kept, in seconds. `None`, the default, keeps it until it is purged.
    pub dead_letter_retention_s: Option<i64>,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            visibility_timeout_s: 300,
            max_attempts: 3,
            backoff_base_s: 5,
            dead_letter_retention_s: None,
        }
    }
}

impl QueueOptions {
    /// The options of every outbox, which is a queue of deliveries to external systems (CO-01).
    pub const OUTBOX: Self = Self {
        visibility_timeout_s: 60,
        max_attempts: 5,
        backoff_base_s: 5,
        dead_letter_retention_s: None,
    };

    /// Sets [`visibility_timeout_s`](Self::visibility_timeout_s).
    #[must_use]
    pub fn visibility_timeout(mut self, timeout: Duration) -> Self {
        self.visibility_timeout_s = ceil_seconds(timeout);
        self
    }

    /// Sets [`backoff_base_s`](Self::backoff_base_s).
    #[must_use]
    pub fn backoff_base(mut self, delay: Duration) -> Self {
        self.backoff_base_s = ceil_seconds(delay);
        self
    }

    /// Sets [`dead_letter_retention_s`](Self::dead_letter_retention_s).
    #[must_use]
    pub fn dead_letter_retention(mut self, retention: Duration) -> Self {
        self.dead_letter_retention_s = Some(ceil_seconds(retention));
        self
    }

    #[doc(hidden)]
    pub fn check(&self) -> Result<()> {
        positive("visibility_timeout_s", self.visibility_timeout_s)?;
        positive("max_attempts", self.max_attempts)?;
        positive("backoff_base_s", self.backoff_base_s)?;
        self.dead_letter_retention_s
            .map_or(Ok(()), |retention| positive("dead_letter_retention_s", retention))
    }
}

/// Converts a caller's limit to a count. A zero or negative limit becomes 0 (CX-05).
pub fn clamp_limit(n: i64) -> usize {
    usize::try_from(n.max(0)).unwrap_or(usize::MAX)
}

/// Refuses a value that is zero or negative.
pub fn positive(option: &'static str, value: i64) -> Result<()> {
    if value > 0 {
        return Ok(());
    }
    Err(Error::option(option, format!("it must be positive, not {value}")))
}

/// Refuses a ttl that is too short for renewals. Times are whole seconds, so a ttl of 1 may expire at once.
pub fn renewable(option: &'static str, ttl: i64) -> Result<()> {
    if ttl > 1 {
        return Ok(());
    }
    Err(Error::option(option, format!("it must be at least 2, not {ttl}")))
}

/// Rounds a duration up to the whole seconds that a store works with.
pub fn ceil_seconds(duration: Duration) -> i64 {
    let seconds = i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
    seconds.saturating_add((duration.subsec_nanos() > 0).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_05_options_that_cannot_work_are_refused_by_name() {
        type Change = fn(&mut QueueOptions, i64);
        let changes: [(&str, Change); 4] = [
            ("visibility_timeout_s", |o, v| o.visibility_timeout_s = v),
            ("max_attempts", |o, v| o.max_attempts = v),
            ("backoff_base_s", |o, v| o.backoff_base_s = v),
            ("dead_letter_retention_s", |o, v| {
                o.dead_letter_retention_s = Some(v);
            }),
        ];
        for (field, change) in changes {
            for value in [0, -1, i64::MIN] {
                let mut options = QueueOptions::default();
                change(&mut options, value);
                match options.check() {
                    Err(Error::InvalidOption { option, .. }) => assert_eq!(option, field),
                    other => panic!("{field} = {value}: {other:?}"),
                }
            }
        }
        assert!(QueueOptions::default().check().is_ok() && QueueOptions::OUTBOX.check().is_ok());
    }
}
