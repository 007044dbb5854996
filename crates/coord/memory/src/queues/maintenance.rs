//! The methods of `Jobs` for operators (details, lists, search, activity) and for retention.

use std::cmp::Reverse;

use esker_coord_api::{
    ACTIVITY_MINUTES, Activity, ActivityByQueue, DECLINED_PREFIX, DEFAULT_KEEP_DONE_S, DeclinedJob,
    FoundJobs, JobDetails, JobFacts, JobList, JobScan, JobState, MAX_DECLINE_DELAY_S, MAX_DECLINED,
    MAX_FOUND, MAX_PRUNED, Name, Parent, Phase,
};

use super::{Jobs, Row};

impl Jobs {
    /// A live, dead or done job.
    fn stored(&self, id: i64) -> Option<&Row> {
        self.rows.get(&id).or_else(|| Some(&self.done.get(&id)?.row))
    }

    pub(crate) fn queue_of(&self, id: i64) -> Option<&Name> {
        Some(&self.stored(id)?.job.queue)
    }

    /// True if the queue has this job, whether live, dead or done. Only then are its steps visible.
    pub(crate) fn has_job(&self, queue: &Name, id: i64) -> bool {
        self.queue_of(id) == Some(queue)
    }

    /// Makes a scheduled job ready now, and ends the sleeps that it is in. Returns `false` if it is not scheduled.
    pub(crate) fn run_now(&mut self, queue: &Name, id: i64, now: i64) -> bool {
        if self
            .get(queue, id)
            .is_none_or(|job| Phase::of(job, now) != Phase::Scheduled)
        {
            return false;
        }

        let sleeps_on = self.sleeps_on(id, now).cloned().unwrap_or_default();
        self.steps.end_sleeps(id, &sleeps_on, now);
        self.wake(id, now);
        true
    }

    /// A job and its descendants, each with its queue.
    pub(crate) fn family(&self, queue: &Name, id: i64) -> Vec<(Name, i64)> {
        let mut left = Vec::from_iter(self.has_job(queue, id).then_some(id));
        let mut family = Vec::new();
        while let Some(id) = left.pop() {
            left.extend(self.steps.children_of(id));
            family.extend(self.queue_of(id).map(|queue| (queue.clone(), id)));
        }
        family
    }

    /// Deletes old done jobs, dead jobs and idempotency keys, at most `MAX_PRUNED` of each. Returns the greatest of
    /// the three counts, which tells the caller whether more may be left.
    pub(crate) fn prune(&mut self, queue: &Name, now: i64) -> usize {
        let settings = self.gate(queue).settings;
        let is_over = |ended: i64, kept: i64| ended.saturating_add(kept) <= now;
        let is_old_dead = |Row { job, .. }: &Row| {
            // Dead jobs are pruned only if the queue has a retention. A job's own retention then overrides it.
            let kept = settings
                .keep_dead_s
                .map(|kept| job.options.dead_letter_retention_s.unwrap_or(kept));
            job.died_at
                .zip(kept)
                .is_some_and(|(died_at, kept)| is_over(died_at, kept))
        };

        let done = self.delete_done(
            queue,
            MAX_PRUNED,
            now.saturating_sub(settings.keep_done_s.unwrap_or(DEFAULT_KEEP_DONE_S)),
        );
        let dead = self.delete_dead_if(queue, .., MAX_PRUNED, is_old_dead);
        let keys = self.idempotency_keys.sweep(queue, &self.rows, now);
        done.max(dead).max(keys)
    }

    /// Adds counts of runs to the current minute, and forgets the minutes that are too old.
    pub(crate) fn add_activity(&mut self, queue: Name, activity: Activity, now: i64) {
        let minute = now.div_euclid(60);
        self.activity
            .retain(|(_, earlier), _| minute - earlier < ACTIVITY_MINUTES);
        self.activity.entry((queue, minute)).or_default().add(activity);
    }

    /// The counts of runs in the last `minutes`, each with its age in minutes.
    pub(crate) fn recent_activity(&self, queues: &[Name], minutes: i64, now: i64) -> ActivityByQueue {
        let mut found = ActivityByQueue::new();
        for ((queue, minute), activity) in &self.activity {
            let ago = now.div_euclid(60) - minute;
            if (0..minutes).contains(&ago) && queues.contains(queue) {
                found.entry(queue.to_string()).or_default().push((ago, *activity));
            }
        }
        found
    }

    /// Returns all that an operator sees about one job, or `None` if the queue does not have it.
    pub(crate) fn details(&self, queue: &Name, id: i64, now: i64) -> Option<JobDetails> {
        let row = self.stored(id).filter(|row| row.job.queue == *queue)?;

        let done_at = self.done.get(&id).map(|done| done.done_at);
        let mut facts = JobFacts {
            now,
            done_at,
            serial_limit: row.serial.as_ref().map(|serial| serial.limit),
            options: Some(row.extras.clone()),
            in_journal: row.in_journal && done_at.is_none(),
            sleeps_on: row.has_begun.then(|| row.sleeps_on.clone()),
            progress: row.progress.clone(),
            crash: row.crash.filter(|_| row.job.state != JobState::Dead),
            ..JobFacts::default()
        };

        let first_ten = |holders: Vec<i64>| holders.into_iter().take(10).collect();
        facts.serial_holders = self.serial_holders(row).map(first_ten);
        facts.tenant_holders = self.tenant_holders(row).map(first_ten);

        facts.parent = self.steps.parent(id).and_then(|step| {
            Some(Parent {
                queue: self.queue_of(step.job)?.to_string(),
                id: step.job,
                step: step.name.clone(),
            })
        });
        Some(JobDetails::new(row.job.clone(), facts))
    }

    /// Returns the ids of the first jobs in a list: the queue's jobs in one phase, such as scheduled, or its done jobs.
    pub(crate) fn scan(&self, queue: &Name, list: JobList, now: i64) -> JobScan {
        // The only list without a phase is that of the done jobs, which has the newest first.
        let JobList::In(phase) = list else {
            let done = self.done.values().filter(|done| done.row.job.queue == *queue);
            let mut done: Vec<_> = done.map(|done| (done.row.job.id, done.done_at)).collect();
            done.sort_by_key(|(id, done_at)| Reverse((*done_at, *id)));
            return JobScan::of(list, done, now);
        };

        let jobs = self
            .all()
            .filter(|job| job.queue == *queue && Phase::of(job, now) == phase);
        JobScan::of(list, jobs.map(|job| (job.id, job.run_at)), now)
    }

    /// Returns the scheduled jobs that workers have declined (CI-21).
    ///
    /// A worker declines a job that does not fit its code: it gives the job back with a short delay, and with an error
    /// that starts with `DECLINED_PREFIX`. If a job is due later than the longest such delay, that error is stale.
    pub(crate) fn declined(&self, queue: &Name, now: i64) -> Vec<DeclinedJob> {
        let declined = |id| {
            let job = &self.rows[&id].job;
            let last_error = job.last_error.clone()?;
            let is_due_soon = job.run_at <= now.saturating_add(MAX_DECLINE_DELAY_S);
            (is_due_soon && last_error.starts_with(DECLINED_PREFIX)).then(|| DeclinedJob {
                queue: queue.to_string(),
                id,
                run_at: job.run_at,
                last_error,
                now,
            })
        };

        let scheduled = self.scan(queue, JobList::In(Phase::Scheduled), now).ids;
        scheduled
            .into_iter()
            .filter_map(declined)
            .take(MAX_DECLINED)
            .collect()
    }

    /// Finds the jobs that have `text` as their id, or in their payload or error.
    pub(crate) fn search(&self, text: &str) -> FoundJobs {
        let is_found = |row: &&Row| {
            text.parse() == Ok(row.job.id)
                || String::from_utf8_lossy(row.job.payload.as_bytes()).contains(text)
                || row
                    .job
                    .last_error
                    .as_ref()
                    .is_some_and(|error| error.contains(text))
                || row
                    .extras
                    .idempotency()
                    .is_some_and(|(key, _)| key.contains(text))
                || self.steps.has_error(row.job.id, text)
        };

        let rows = self
            .rows
            .values()
            .rev()
            .chain(self.done.values().rev().map(|done| &done.row));
        let jobs = rows
            .filter(is_found)
            .take(MAX_FOUND)
            .map(|row| (row.job.queue.to_string(), row.job.id))
            .collect();
        FoundJobs {
            jobs,
            ..FoundJobs::default()
        }
    }
}
