//! The ways in which a claim ends: an acknowledgement, a cancellation, and each [`ClaimEnd`] (CQ-03, CQ-06).

use esker_coord_api::{Claim, ClaimEnd, Crash, Job, JobState, Name, last_attempt_error, last_error};

use super::{DoneJob, Jobs, Row, dead::make_dead};

impl Jobs {
    /// Ends a valid claim without completing the job, and returns whether the job is pending afterwards.
    pub(crate) fn end_claim(&mut self, id: i64, end: ClaimEnd, crash: Option<Crash>, now: i64) -> bool {
        match end {
            ClaimEnd::Retry { error, delay } => self.retry(id, error, delay, now),
            ClaimEnd::Fail(error) => self.fail(id, error, now),
            ClaimEnd::Release => self.release(id),
            ClaimEnd::Snooze(delay) => self.snooze(id, now.saturating_add(delay), String::new()),
            ClaimEnd::Decline { reason, delay } => {
                self.snooze(id, now.saturating_add(delay), String::new());
                self.rows
                    .entry(id)
                    .and_modify(|row| row.job.last_error = Some(reason));
            }
        }

        self.rows.entry(id).and_modify(|row| row.crash = crash);
        self.state(id) == Some(JobState::Pending)
    }

    fn fail(&mut self, id: i64, error: Option<String>, now: i64) {
        let error = error.unwrap_or_else(|| last_error::FAILED.to_owned());
        self.rows
            .entry(id)
            .and_modify(|row| make_dead(&mut row.job, error, now));
    }

    /// Ends a valid claim and gives the attempt back, as if the claim had not been made.
    fn release(&mut self, id: i64) {
        let Some(row) = self.rows.get(&id) else { return };
        let is_first = row.job.attempts == 1 && !row.has_begun && !self.steps.has_begun(id);
        // A job that has not begun gets its unique key back, unless another job has taken it (CJ-12).
        let key = row.former_unique.clone().filter(|unique| {
            is_first
                && !unique.lasts_until_done
                && self.unique_key_holder(&row.job.queue, &unique.key).is_none()
        });

        if let Some(row) = self.rows.get_mut(&id) {
            row.unique = row.unique.take().or(key);
            row.end_claim(self.steps.has_begun(id));
            row.job.attempts -= 1;
        }
    }

    /// Ends a valid claim without using an attempt. The job sleeps until `until`, or until a step of [`Row::sleeps_on`] has a value.
    pub(crate) fn snooze(&mut self, id: i64, until: i64, sleeps_on: String) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.end_claim(true);
            row.job.attempts -= 1;
            row.job.run_at = until;
            row.sleeps_on = sleeps_on;
            self.queues_to_wake.push(row.job.queue.clone());
        }
    }

    /// Makes the job of a valid claim pending again, or dead if no attempt is left (CQ-03).
    fn retry(&mut self, id: i64, error: Option<String>, delay: i64, now: i64) {
        let Some(row) = self.rows.get_mut(&id) else { return };
        let job = &mut row.job;
        if job.attempts >= job.options.max_attempts {
            let error = last_attempt_error(error, job.last_error.clone());
            make_dead(job, error, now);
            return;
        }

        job.run_at = now.saturating_add(delay);
        job.last_error = error.or(job.last_error.take());
        row.end_claim(self.steps.has_begun(id));
    }

    /// Finishes the job of a claim, and returns whether the claim was valid.
    pub(crate) fn ack(&mut self, queue: &Name, claim: &Claim, now: i64) -> bool {
        let is_valid = self.claimed_job(queue, claim, now).is_some();
        if is_valid {
            self.finish(claim.id, now);
        }
        is_valid
    }

    /// Returns whether the claim is valid, and if so locks its job for the transaction that acknowledges it. The commit
    /// then calls `finish`.
    pub(crate) fn lock_if_claimed(&mut self, queue: &Name, claim: &Claim, now: i64) -> bool {
        let is_valid = self.claimed_job(queue, claim, now).is_some();
        if is_valid {
            self.set_locked(claim.id, true);
        }
        is_valid
    }

    /// Ends a job that was acknowledged. It moves to `done` if its queue keeps done jobs.
    pub(crate) fn finish(&mut self, id: i64, now: i64) {
        let row = self.rows.remove(&id);
        if let Some(row) = &row {
            self.idempotency_keys.end(row, now);
        }

        let is_kept =
            |row: &Row| self.gate(&row.job.queue).settings.keep_done_s.is_some() || self.steps.has_begun(id);
        if let Some(mut row) = row.filter(is_kept) {
            make_pending(&mut row.job);
            // `make_pending` has only cleared the claim. `JobState` has no variant for a done job, so `Dead` stands in.
            row.job.state = JobState::Dead;
            // The other engines do not keep these.
            row.job.expires_at = None;
            row.job.boundary = None;
            row.job.trace_context = None;
            row.job.options.dead_letter_retention_s = None;
            self.done.insert(id, DoneJob { row, done_at: now });
        }
    }

    /// Removes a live job, and returns its last state.
    pub(crate) fn cancel(&mut self, queue: &Name, id: i64) -> Option<JobState> {
        let state = self.get(queue, id)?.state;
        if state == JobState::Dead {
            return None;
        }

        let row = self.rows.remove(&id)?;
        if let Some((claimed_at, deadline)) = row.job.claimed_at.zip(row.job.claim_expires_at) {
            // Claims that had expired before this one began are forgotten.
            self.cancelled_claims.retain(|_, other| *other >= claimed_at);
            self.cancelled_claims.insert((id, row.token), deadline);
        }
        self.cancelled.push(id);
        self.removals.note_cancelled(id);
        Some(state)
    }

    /// Returns `true` if the job was cancelled while it had this claim.
    pub(crate) fn was_cancelled(&self, claim: &Claim) -> bool {
        self.cancelled_claims.contains_key(&(claim.id, claim.token))
    }
}

impl Row {
    /// Makes the job pending, and gives up its tenant's place.
    fn end_claim(&mut self, has_begun: bool) {
        make_pending(&mut self.job);
        self.crash = None;
        self.has_begun |= has_begun;
        self.sleeps_on.clear();
        if self.extras.tenant.is_some() {
            self.lose_turn();
        }
    }
}

/// Makes the job pending, and clears its claim.
pub(super) fn make_pending(job: &mut Job) {
    job.state = JobState::Pending;
    job.worker = None;
    job.claimed_at = None;
    job.claim_expires_at = None;
}
