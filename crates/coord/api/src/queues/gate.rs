//! Applies a queue's settings to each claim: the pause, the concurrency limit and the rate (CQ-11 to CQ-14).

use serde::{Deserialize, Serialize};

use crate::{Error, QueueSettings, Rate, Result, SettingsChange, clamp_limit};

/// The most jobs that one claim of a fair queue moves behind the other ready jobs (CQ-14). Each such move is a *turn*.
pub const MAX_TURNS_PER_CLAIM: usize = 1000;

/// A queue's settings and the state of its rate limiter, as an engine stores them. It decides how many jobs a claim
/// gets.
///
/// A rate of `jobs` in `seconds` lets one job start every `seconds / jobs` seconds. To avoid fractions, each second is
/// divided into `jobs` *parts*, and each claimed job uses `seconds` consecutive parts. `slot_second` and `slot_part`
/// point to the first unused part. A job may be claimed if its first part is in the current second. The unused parts
/// of past seconds are lost.
///
/// For example, at 2 jobs in 3 seconds, a second has 2 parts and a job uses 3. In a busy queue, the jobs begin at
/// part 0 of second 0, part 1 of second 1, part 0 of second 3, and so on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gate {
    /// The settings.
    pub settings: QueueSettings,
    /// The second in which the rate allows the next claim. Without a rate, that of the last claim.
    pub slot_second: i64,
    /// The first unused part within `slot_second`.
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

    /// Changes the settings. The parts that were used are forgotten only if the rate changes.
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

    /// The number of jobs that a claim for `wanted` jobs may get, while workers hold `valid_claims` of the queue's jobs.
    pub fn room(&self, wanted: usize, valid_claims: i64, now: i64) -> usize {
        // Nothing is claimed during a pause, or if the rate's next part is in a future second.
        if self.settings.paused || self.slot_second > now && self.settings.rate.is_some() {
            return 0;
        }

        let free = self.settings.concurrency.map(|most| most - valid_claims);
        // The jobs whose first part fits into this second: its unused parts divided by `seconds`, rounded up.
        let within_rate = self
            .settings
            .rate
            .map(|Rate { jobs, seconds }| (jobs - self.first_part(now) + seconds - 1) / seconds);
        free.into_iter()
            .chain(within_rate)
            .map(clamp_limit)
            .fold(wanted, usize::min)
    }

    /// Notes that a claim has got some jobs, at least one, and uses up their parts.
    pub fn spend(&mut self, claimed: usize, now: i64) {
        self.round += 1;
        if let Some(Rate { jobs, seconds }) = self.settings.rate {
            // The new first unused part, counted from the start of the current second. It may lie in a later second.
            let part = self.first_part(now) + i64::try_from(claimed).unwrap_or(jobs) * seconds;
            self.slot_second = now.saturating_add(part / jobs);
            self.slot_part = part % jobs;
        } else {
            self.slot_second = now;
        }
    }

    /// The first unused part of the current second.
    fn first_part(&self, now: i64) -> i64 {
        if self.slot_second < now { 0 } else { self.slot_part }
    }

    /// The time from which a job that is ready at `at` can be claimed, or `None` if the queue is paused. `deadline` is the
    /// earliest of the valid claims' deadlines.
    pub fn allows_from(&self, at: i64, valid_claims: i64, deadline: Option<i64>) -> Option<i64> {
        let is_full = self.settings.concurrency.is_some_and(|most| valid_claims >= most);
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
    use std::time::Duration;

    use super::*;
    use crate::queues::settings::{MAX_JOBS, MAX_PERIOD_S};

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
