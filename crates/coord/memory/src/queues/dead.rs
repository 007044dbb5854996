//! Marks jobs as dead, and redrives and deletes dead ones (CQ-05, CQ-06, CI-02).

use esker_coord_api::{
    COMPENSATION_NOTE, DeathCheck, Job, JobState, Name, StepReset, death_reason, is_claim_expired,
    last_attempt_error, last_error,
};

use super::{Jobs, Row, Turn, UniqueKey, claim_ends::make_pending};

impl Jobs {
    /// Marks the `wanted` jobs as dead that have expired or used all attempts, and deletes the `wanted` dead jobs
    /// past their retention (CQ-06). Returns how many it has marked.
    pub(crate) fn sweep(&mut self, queue: &Name, now: i64, wanted: impl Fn(i64) -> bool) -> u64 {
        let moved = self
            .move_to_dead(queue, now, DeathCheck::AtSweep, usize::MAX, &wanted)
            .len() as u64;
        self.delete_dead_if(queue, .., usize::MAX, |Row { job, .. }| {
            wanted(job.id) && is_past_retention(job, now)
        });
        moved
    }

    /// Makes the wanted dead jobs pending again, and returns their number. A job stays dead if another has its
    /// unique key. `reset` names the saved steps that the job must repeat.
    pub(crate) fn redrive(
        &mut self,
        queue: &Name,
        now: i64,
        reset: &StepReset,
        wanted: impl Fn(i64) -> bool,
    ) -> u64 {
        let dead = self
            .rows_mut(queue)
            .filter(|row| row.job.state == JobState::Dead && wanted(row.job.id));
        let dead: Vec<_> = dead
            .map(|row| (row.job.id, row.unique.clone().or(row.former_unique.clone())))
            .collect();

        let mut redriven = Vec::new();
        for (id, unique) in dead {
            if self.steps.has(id, COMPENSATION_NOTE) && !reset.is_forced() {
                continue;
            }
            if let Some(UniqueKey { key, .. }) = &unique {
                if self
                    .unique_key_holder(queue, key)
                    .is_some_and(|other| !other.is_about_to_die(now))
                {
                    continue;
                }
                self.free_key(queue, key);
            }

            let row = self.rows.get_mut(&id).expect("it was just found");
            row.unique = unique;
            row.former_unique = None;
            row.turn = Turn::NotGiven;
            // A job that has kept its serial key counts as begun, so that it goes first.
            row.has_begun = row.holds_key();
            row.sleeps_on.clear();
            row.crash = None;

            let job = &mut row.job;
            job.state = JobState::Pending;
            job.run_at = now;
            job.attempts = 0;
            job.expires_at = None;
            job.died_at = None;
            redriven.push(id);
        }

        for id in &redriven {
            self.steps.reset(*id, reset);
            self.steps.note_redrive(*id, now);
            self.mark_begun(*id);
        }
        redriven.len() as u64
    }

    /// Marks a redriven job with a unique key as begun if it has steps. Like a running job, it then gives up the key
    /// unless it keeps the key while it runs (CI-02).
    fn mark_begun(&mut self, id: i64) {
        let has_steps = self.steps.has_begun(id);
        if let Some(row) = self
            .rows
            .get_mut(&id)
            .filter(|row| (has_steps || row.has_begun) && row.unique.is_some())
        {
            row.former_unique = row.unique.take_if(|unique| !unique.lasts_until_done);
            // A job with a serial key is not marked as begun, because a job that has begun counts as having a place of
            // its key.
            if row.serial.is_none() {
                row.has_begun = true;
            }
        }
    }

    /// Deletes the queue's dead jobs, and returns their number.
    pub(crate) fn purge(&mut self, queue: &Name) -> u64 {
        self.delete_dead_if(queue, .., usize::MAX, |_| true) as u64
    }

    pub(crate) fn delete_dead(&mut self, queue: &Name, id: i64) -> bool {
        self.delete_dead_if(queue, id..=id, 1, |_| true) > 0
    }

    /// Marks the `wanted` jobs as dead that have expired or used all attempts, at most `limit` for each of the two
    /// reasons. Returns them without their payloads.
    pub(super) fn move_to_dead(
        &mut self,
        queue: &Name,
        now: i64,
        check: DeathCheck,
        limit: usize,
        wanted: impl Fn(i64) -> bool,
    ) -> Vec<Job> {
        let mut expired = 0;
        let mut exhausted = 0;
        let mut dead = Vec::new();

        let live = self
            .rows_mut(queue)
            .filter(|row| !row.is_locked && row.job.state != JobState::Dead && wanted(row.job.id));
        for Row { job, .. } in live {
            let (count, error) = match death_reason(job, now, check) {
                None => {
                    if check == DeathCheck::AtClaim && is_claim_expired(job, now) {
                        // The claim has expired, so the job must be claimable again. If the clock was set back, its
                        // `run_at` could be in the future.
                        job.run_at = job.run_at.min(now);
                    }
                    continue;
                }
                Some(last_error::EXPIRED) => (&mut expired, last_error::EXPIRED.to_owned()),
                Some(_) => (&mut exhausted, last_attempt_error(None, job.last_error.clone())),
            };

            if *count < limit {
                *count += 1;
                make_dead(job, error, now);
                dead.push(Job {
                    payload: Vec::new().into(),
                    ..job.clone()
                });
            }
        }
        let frees_place = dead.iter().any(|job| self.rows[&job.id].needs_place());
        self.queues_to_wake.extend(frees_place.then(|| queue.clone()));
        dead
    }
}

/// True if the job is dead, and its own retention is over.
pub(crate) fn is_past_retention(job: &Job, now: i64) -> bool {
    let times = job.died_at.zip(job.options.dead_letter_retention_s);
    times.is_some_and(|(died_at, retention)| died_at.saturating_add(retention) <= now)
}

impl Row {
    /// Returns `true` if the job has expired or used all attempts, so that its queue's next claim marks it as dead.
    pub(super) fn is_about_to_die(&self, now: i64) -> bool {
        death_reason(&self.job, now, DeathCheck::AtClaim).is_some()
    }
}

pub(super) fn make_dead(job: &mut Job, error: String, now: i64) {
    make_pending(job);
    job.state = JobState::Dead;
    job.trace_context = None;
    job.last_error = Some(error);
    job.died_at = Some(now);
}
