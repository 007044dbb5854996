//! The settings of queues, which all processes obey and which change at run time (CQ-11 to CQ-14).
//!
//! [`Gate`](crate::Gate) applies them to each claim.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::options::ceil_seconds;
use crate::{Error, Result};

/// The largest number of jobs that a concurrency limit or a rate may name.
pub(super) const MAX_JOBS: i64 = 1_000_000_000;
/// The longest period of a rate: a year.
pub(super) const MAX_PERIOD_S: i64 = 366 * 86_400;

/// The settings of a queue. They are stored in the database, so they bind the workers of all hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueSettings {
    /// A paused queue gives out no jobs. Default `false`.
    pub paused: bool,
    /// The most jobs that are claimed at the same time. No limit by default.
    pub concurrency: Option<i64>,
    /// The most claims in a period. No limit by default.
    pub rate: Option<Rate>,
    /// Tenants and serial keys take turns. Default `false`.
    pub fair: bool,
    /// A job's last attempt runs alone in its worker if it follows an expired claim. A job that kills its process then
    /// cannot use up the last attempts of other jobs. Default `true`.
    pub isolate: bool,
    /// The seconds for which done jobs are kept. By default, those with a result or steps are kept for a day.
    pub keep_done_s: Option<i64>,
    /// The seconds for which dead jobs without a retention of their own are kept. Forever by default.
    pub keep_dead_s: Option<i64>,
    /// The seconds for which the changes in the journal are kept. Forever by default.
    pub keep_journal_s: Option<i64>,
}

impl QueueSettings {
    /// Returns `true` if any of the `keep_*` periods is set, so that workers have old rows to delete.
    #[doc(hidden)]
    pub fn has_retention(&self) -> bool {
        self.keep_done_s
            .or(self.keep_dead_s)
            .or(self.keep_journal_s)
            .is_some()
    }
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            paused: false,
            concurrency: None,
            rate: None,
            fair: false,
            isolate: true,
            keep_done_s: None,
            keep_dead_s: None,
            keep_journal_s: None,
        }
    }
}

/// The settings that differ from the default, such as `paused, 20 at a time, 100 per 60 s`.
impl fmt::Display for QueueSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kept = |what, seconds: Option<i64>| {
            let span = jiff::SignedDuration::from_secs(seconds?);
            Some(match span.as_secs() {
                whole if whole % 86_400 == 0 => format!("keeps {what} {}d", whole / 86_400),
                _ => format!("keeps {what} {span:#}"),
            })
        };

        let parts = [
            self.paused.then(|| "paused".to_owned()),
            self.concurrency.map(|jobs| format!("{jobs} at a time")),
            self.rate
                .map(|rate| format!("{} per {} s", rate.jobs, rate.seconds)),
            self.fair.then(|| "fair".to_owned()),
            (!self.isolate).then(|| "no isolation".to_owned()),
            kept("done jobs", self.keep_done_s),
            kept("dead jobs", self.keep_dead_s),
            kept("its journal", self.keep_journal_s),
        ];
        f.pad(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

/// A rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rate {
    /// The most jobs that are claimed in the period.
    pub jobs: i64,
    /// The length of the period.
    pub seconds: i64,
}

impl Rate {
    /// So many jobs in so many seconds.
    pub fn new(jobs: i64, seconds: i64) -> Self {
        Self { jobs, seconds }
    }
}

/// A change of a queue's settings, for `Queue::configure`. Settings that it does not name stay as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::option_option, reason = "a limit is left alone, removed or set")]
pub struct SettingsChange {
    pub(crate) paused: Option<bool>,
    pub(crate) concurrency: Option<Option<i64>>,
    pub(crate) rate: Option<Option<Rate>>,
    pub(crate) fair: Option<bool>,
    pub(crate) isolate: Option<bool>,
    pub(crate) keep_done_s: Option<Option<i64>>,
    pub(crate) keep_dead_s: Option<Option<i64>>,
    pub(crate) keep_journal_s: Option<Option<i64>>,
}

/// Durations are rounded up to whole seconds.
impl SettingsChange {
    /// A change of nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Pauses or resumes the queue.
    #[must_use]
    pub fn paused(self, paused: bool) -> Self {
        Self {
            paused: Some(paused),
            ..self
        }
    }

    /// Lets at most this many jobs be claimed at the same time, over all hosts (CQ-12). `None` removes the limit.
    #[must_use]
    pub fn concurrency(self, jobs: impl Into<Option<i64>>) -> Self {
        Self {
            concurrency: Some(jobs.into()),
            ..self
        }
    }

    /// Lets at most `jobs` be claimed in any such period, evenly spread (CQ-13). Retries count too.
    #[must_use]
    pub fn rate_per(self, jobs: i64, period: Duration) -> Self {
        Self {
            rate: Some(Some(Rate::new(jobs, ceil_seconds(period)))),
            ..self
        }
    }

    /// Removes the rate limit.
    #[must_use]
    pub fn no_rate(self) -> Self {
        Self {
            rate: Some(None),
            ..self
        }
    }

    /// Lets [tenants](crate::NewJob::tenant) and serial keys take turns, so that one's backlog does not hold up another
    /// (CQ-14).
    #[must_use]
    pub fn fair(self, fair: bool) -> Self {
        Self {
            fair: Some(fair),
            ..self
        }
    }

    /// Lets a job that may have killed its process have its last attempt alone (CJ-21). Its worker first waits for its
    /// other handlers, so turn this off if those take very long.
    #[must_use]
    pub fn isolate(self, isolate: bool) -> Self {
        Self {
            isolate: Some(isolate),
            ..self
        }
    }

    /// Keeps done jobs with their steps for this long, for the dashboard and `esker queue show` (CQ-17). With `None`,
    /// only those with a result or steps are kept, for a day.
    #[must_use]
    pub fn keep_done(self, retention: impl Into<Option<Duration>>) -> Self {
        Self {
            keep_done_s: Some(retention.into().map(ceil_seconds)),
            ..self
        }
    }

    /// Lets running workers delete dead jobs after this long, or after a job's own retention if it has one
    /// (CQ-17). `None` keeps them.
    #[must_use]
    pub fn keep_dead(self, retention: impl Into<Option<Duration>>) -> Self {
        Self {
            keep_dead_s: Some(retention.into().map(ceil_seconds)),
            ..self
        }
    }

    /// Lets running workers trim the changes in the journal after this long (CQ-17).
    /// `None` keeps them.
    #[must_use]
    pub fn keep_journal(self, retention: impl Into<Option<Duration>>) -> Self {
        Self {
            keep_journal_s: Some(retention.into().map(ceil_seconds)),
            ..self
        }
    }

    /// Fails if a number that this change sets is out of range. A retention may be up to 100 years.
    #[doc(hidden)]
    pub fn check(&self) -> Result<()> {
        let within = |option, value: i64, most| {
            let reason = || Error::option(option, format!("it must be from 1 to {most}, not {value}"));
            (1..=most).contains(&value).then_some(()).ok_or_else(reason)
        };

        if let Some(jobs) = self.concurrency.flatten() {
            within("concurrency", jobs, MAX_JOBS)?;
        }
        if let Some(rate) = self.rate.flatten() {
            within("the rate's jobs", rate.jobs, MAX_JOBS)?;
            within("the rate's seconds", rate.seconds, MAX_PERIOD_S)?;
        }

        let retentions = [
            ("the retention of done jobs", self.keep_done_s),
            ("the retention of dead jobs", self.keep_dead_s),
            ("the retention of the journal", self.keep_journal_s),
        ];
        for (option, seconds) in retentions {
            seconds
                .flatten()
                .map_or(Ok(()), |seconds| within(option, seconds, 100 * MAX_PERIOD_S))?;
        }
        Ok(())
    }
}

/// What operators have changed in a store, from `Store::controls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[non_exhaustive]
pub struct Controls {
    /// The settings of the queues that were configured, by name.
    pub queues: BTreeMap<String, QueueSettings>,
    /// The names of the paused schedules.
    pub paused_schedules: BTreeSet<String>,
}

impl Controls {
    /// The settings of any queue.
    pub fn of_queue(&self, name: &str) -> QueueSettings {
        self.queues.get(name).copied().unwrap_or_default()
    }
}
