//! When a claim next has work in a queue: a job to take, or one to mark as dead (CQ-07).

use esker_coord_api::{Job, JobState, Name, NextTime, QueuePoll, is_ahead, is_claimable};

use super::{Jobs, Row};

impl Jobs {
    /// Returns when a claim next has work, and the highest priority of the claimable jobs.
    pub(crate) fn poll(&self, queue: &Name, now: i64) -> QueuePoll {
        let waiting = self.waiting_for_others(queue);
        let ready = self
            .all()
            .filter(|job| job.queue == *queue && is_claimable(job, now) && !waiting.contains(&job.id));
        // The priority is unknown if a job is about to die, because its place may go to a more urgent job.
        let is_known = self.next_death(queue, now) != Some(now);
        let claims = self.valid_claims(queue, now);
        let behind_tenant = self.lacking_tenant_place(queue).first().and_then(|row| {
            self.gate(queue)
                .allows_from(row.job.run_at.max(now), claims.count, claims.first_deadline)
        });
        QueuePoll::new(
            self.next_work(queue, now),
            ready.map(|job| job.priority).max().filter(|_| is_known),
        )
        .or_behind_tenant(behind_tenant.map(|at| NextTime::new(at, now)))
    }

    /// The time at which a claim next takes a job or marks one as dead.
    fn next_work(&self, queue: &Name, now: i64) -> Option<NextTime> {
        let times = [self.next_ready(queue, now), self.next_death(queue, now)];
        times.into_iter().flatten().min().map(|at| NextTime::new(at, now))
    }

    /// The earliest time, not before `now`, at which a claim may get a job. `None` without such a job, or if the queue
    /// is paused.
    pub(crate) fn next_ready(&self, queue: &Name, now: i64) -> Option<i64> {
        // The clock was set back. A claim must run at once, to repair the rate limit and the turns.
        if is_ahead(&self.gate(queue), now) {
            return Some(now);
        }

        let waiting = self.waiting_for_others(queue);
        let claimable_from = |row: &Row| {
            let job = &row.job;
            let time = match job.state {
                JobState::Pending => job.run_at,
                JobState::Processing => job.claim_expires_at?.saturating_add(1),
                JobState::Dead => return None,
            };
            let time = time.max(now);
            // A job with a place counts even if it will be dead by then: the claim that marks it as dead frees the place,
            // and can take the next job.
            (is_claimable(job, time) || row.needs_place()).then_some(time)
        };

        let rows = self.rows.values().filter(|row| row.job.queue == *queue);
        let ready = rows
            .filter(|row| !waiting.contains(&row.job.id))
            .filter_map(claimable_from)
            .min()?;

        // The queue's settings may delay the job further.
        let claims = self.valid_claims(queue, now);
        self.gate(queue)
            .allows_from(ready, claims.count, claims.first_deadline)
    }

    /// The time at which a claim next marks a job as dead.
    pub(crate) fn next_death(&self, queue: &Name, now: i64) -> Option<i64> {
        let death = |job: &Job| {
            // The first time at which no valid claim protects the job.
            let free = job
                .claim_expires_at
                .map_or(now, |deadline| deadline.saturating_add(1).max(now));
            let is_last = job.state == JobState::Processing && job.attempts >= job.options.max_attempts;
            // A job on its last attempt dies when its claim expires. Any other dies only if it has an expiry time.
            if is_last {
                Some(free)
            } else {
                Some(job.expires_at?.max(free))
            }
        };
        self.all()
            .filter(|job| job.queue == *queue && job.state != JobState::Dead)
            .filter_map(death)
            .min()
    }
}
