//! What the client sees of the options and schedules that the workers declare (CQ-27, CD-06).

use std::{collections::BTreeSet, time::Duration};

use esker_coord_runtime::Task as _;
use esker_db_api::Instant;

use super::{Process, Scenario};
use crate::{
    app::{OLD_SCHEDULE, Release, Strict},
    history::{CLIENT, Event},
    network::SLOWEST_CALL_MS,
};

/// Longer than the registry lists a killed worker.
const DECLARATION_TIMEOUT: Duration = Duration::from_mins(5);

impl Scenario<'_> {
    /// Returns `true` if a `Worker` has begun a run, which follows its declarations.
    pub(super) fn has_declared(&self) -> bool {
        let mut workers = BTreeSet::new();
        self.history.entries().iter().any(|entry| {
            workers.extend((entry.event == Event::HookAdded).then_some(entry.process));
            matches!(entry.event, Event::RunBegan(..)) && workers.contains(&entry.process)
        })
    }

    pub(super) fn inspect_options(&mut self, id: i64) {
        let queue = self.queue(Strict::QUEUE);
        let job = self.cluster.call(async move { queue.get_job(id).await.unwrap() });
        if job.is_some_and(|job| job.options.max_attempts != Strict::options().max_attempts) {
            self.history.record(CLIENT, Event::OptionsIgnored(id));
        }
    }

    /// The schedule must exist while an old worker lives, and end after a deploy of the new release.
    pub(super) fn settle_old_schedule(&mut self) {
        let is_old = |process: &Process| process.release == Release::Old && !process.is_inline;
        if self.hosts.iter().flatten().any(is_old) {
            self.expect_old_schedule(true);
        }
        if self.next_boundary(OLD_SCHEDULE).is_some() {
            // A declaration that arrives after the deploy looks like a rollback, so slow calls must end first.
            self.cluster
                .run_until(Instant::now() + self.pace.millis(SLOWEST_CALL_MS));
            (0..self.hosts.len()).for_each(|host| self.stop(host));
            self.release = Release::New;
            self.start(0, false);
            self.expect_old_schedule(false);
        }
    }

    fn expect_old_schedule(&mut self, exists: bool) {
        let is_right = |scenario: &mut Self| scenario.next_boundary(OLD_SCHEDULE).is_some() == exists;
        if !self.wait_until(Instant::now() + DECLARATION_TIMEOUT, is_right) {
            self.history.record(CLIENT, Event::OldScheduleWrong(!exists));
        }
    }
}
