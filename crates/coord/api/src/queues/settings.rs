//! The settings of queues, which all processes obey and which change at run time (CQ-11 to CQ-14).
//!
//! - A *claim* takes ready jobs from a queue for a worker, and holds each until a deadline. A claim that expires hints
//!   at a crashed worker. `Gate` applies the settings to each claim.
//! - A *tenant* (a customer) or a *serial key* groups jobs under a concurrency limit of their own. In a *fair* queue
//!   these groups take turns: once its group's limit admits a job, the job goes behind the jobs that are already ready.
//! - A *done* job has succeeded, and a *dead* job has failed permanently or expired.
//! - A queue's *journal* is an optional stream that records each state change of its jobs.
//! - An *engine* is the implementation of the store for one kind of database.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::options::{ceil_seconds, clamp_limit};
use crate::{Error, Result};

/// The most jobs that one claim of a fair queue moves behind the other ready jobs (CQ-14). Each such move is a *turn*.
pub const MAX_TURNS_PER_CLAIM: usize = 1000;

/// The largest number of jobs that a concurrency limit or a rate may name.
const MAX_JOBS: i64 = 1_000_000_000;
/// The longest period of a rate: a year.
const MAX_PERIOD_S: i64 = 366 * 86_400;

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
    paused: Option<bool>,
    pub(crate) concurrency: Option<Option<i64>>,
    pub(crate) rate: Option<Option<Rate>>,
    pub(crate) fair: Option<bool>,
    isolate: Option<bool>,
    pub(crate) keep_done_s: Option<Option<i64>>,
    pub(crate) keep_dead_s: Option<Option<i64>>,
    keep_journal_s: Option<Option<i64>>,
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

/// A queue's settings and the state of its rate limiter, as an engine stores them. It decides how many jobs a claim
/// gets.
///
/// A rate of `jobs` in `seconds` lets one job start every `seconds / jobs` seconds. To avoid fractions, each second is
/// divided into `jobs` *places*, and each claimed job uses `seconds` consecutive places. `slot_second` and `slot_part`
/// point to the first unused place. A job may be claimed if its first place is in the current second. The unused places
/// of past seconds are lost.
///
/// For example, at 2 jobs in 3 seconds, a second has 2 places and a job uses 3. In a busy queue, the jobs begin at
/// place 0 of second 0, place 1 of second 1, place 0 of second 3, and so on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gate {
    /// The settings.
    pub settings: QueueSettings,
    /// The second in which the rate allows the next claim. Without a rate, that of the last claim.
    pub slot_second: i64,
    /// The first unused place within `slot_second`.
    pub slot_part: i64,
    /// The number of claims that have got jobs. A fair queue notes it in each job that it moves back, and so orders
    /// the jobs that were moved within the same second.
    pub round: i64,
}

impl Gate {
    /// The form in which a database stores it.
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Reads [that form](Self::to_json).
    pub fn from_json(json: &str) -> Result<Self> {
        serde_json::from_str(json).map_err(|error| Error::database(error, crate::Outcome::Aborted))
    }

    /// Changes the settings. The places that were used are forgotten only if the rate changes.
    pub fn change(&mut self, change: &SettingsChange) {
        let old = self.settings;
        self.settings = QueueSettings {
            paused: change.paused.unwrap_or(old.paused),
            concurrency: change.concurrency.unwrap_or(old.concurrency),
            rate: change.rate.unwrap_or(old.rate),
            fair: change.fair.unwrap_or(old.fair),
            isolate: change.isolate.unwrap_or(old.isolate),
            keep_done_s: change.keep_done_s.unwrap_or(old.keep_done_s),
            keep_dead_s: change.keep_dead_s.unwrap_or(old.keep_dead_s),
            keep_journal_s: change.keep_journal_s.unwrap_or(old.keep_journal_s),
        };

        if self.settings.rate != old.rate {
            self.slot_second = 0;
            self.slot_part = 0;
        }
    }

    /// Returns `true` if a claim that gets jobs must [`spend`](Self::spend), and store the changed gate.
    pub fn counts_claims(&self) -> bool {
        self.settings.rate.is_some() || self.settings.fair
    }

    /// The number of jobs that a claim for `wanted` jobs may get, while workers hold `held` of the queue's jobs.
    pub fn room(&self, wanted: usize, held: i64, now: i64) -> usize {
        // Nothing is claimed during a pause, or if the rate's next place is in a future second.
        if self.settings.paused || self.slot_second > now && self.settings.rate.is_some() {
            return 0;
        }

        let free = self.settings.concurrency.map(|most| most - held);
        // The jobs whose first place fits into this second: its unused places divided by `seconds`, rounded up.
        let slots = self
            .settings
            .rate
            .map(|Rate { jobs, seconds }| (jobs - self.first_place(now) + seconds - 1) / seconds);
        free.into_iter()
            .chain(slots)
            .map(clamp_limit)
            .fold(wanted, usize::min)
    }

    /// Notes that a claim has got some jobs, at least one, and uses up their places.
    pub fn spend(&mut self, claimed: usize, now: i64) {
        self.round += 1;
        if let Some(Rate { jobs, seconds }) = self.settings.rate {
            // The new first unused place, counted from the start of the current second. It may lie in a later second.
            let place = self.first_place(now) + i64::try_from(claimed).unwrap_or(jobs) * seconds;
            self.slot_second = now.saturating_add(place / jobs);
            self.slot_part = place % jobs;
        } else {
            self.slot_second = now;
        }
    }

    /// The first unused place of the current second.
    fn first_place(&self, now: i64) -> i64 {
        if self.slot_second < now { 0 } else { self.slot_part }
    }

    /// The time from which a job that is ready at `at` can be claimed, or `None` if the queue is paused. `held` is the
    /// number of valid claims, and `deadline` is the earliest of their deadlines.
    pub fn allows_from(&self, at: i64, held: i64, deadline: Option<i64>) -> Option<i64> {
        let is_full = self.settings.concurrency.is_some_and(|most| held >= most);
        // A claim is still valid in the second of its deadline, so a full queue has room one second later.
        let free = deadline
            .filter(|_| is_full)
            .map(|deadline| deadline.saturating_add(1));
        let slot = self.settings.rate.map(|_| self.slot_second);
        (!self.settings.paused).then(|| free.into_iter().chain(slot).fold(at, i64::max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cq_13_any_period_has_at_most_its_jobs_and_a_busy_one_has_all() {
        for (jobs, seconds) in [
            (1, 1),
            (100, 60),
            (7, 3),
            (3, 7),
            (1, 3600),
            (MAX_JOBS, MAX_PERIOD_S),
        ] {
            let mut gate = Gate::default();
            gate.change(
                &SettingsChange::new().rate_per(jobs, Duration::from_secs(i64::unsigned_abs(seconds))),
            );

            let period = usize::try_from(seconds.min(3600)).unwrap();
            let claim = |now| {
                let mut claimed = 0;
                while let allowed @ 1.. = gate.room(2, 0, now) {
                    gate.spend(allowed, now);
                    claimed += i64::try_from(allowed).unwrap();
                }
                claimed
            };

            let each: Vec<i64> = (1000..).take(period + 50).map(claim).collect();
            assert!(
                each.iter()
                    .all(|claimed| *claimed <= (jobs + seconds - 1) / seconds)
            );
            let is_whole = |period: &[i64]| seconds > 3600 || period.iter().sum::<i64>() == jobs;
            assert!(each.windows(period).all(is_whole), "{jobs} in {seconds}");
        }
    }
}
