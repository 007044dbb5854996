//! Claims: which jobs a worker gets under the queue's settings, and from when (CQ-02).
//!
//! A claim first brings the queue up to date. It then sorts the claimable jobs, and takes as many as the [`Gate`] and the request's
//! [`Admission`](esker_coord_api::Admission) allow.
//!
//! In a fair queue, keys and tenants take turns, so that one backlog cannot delay all others. Once a job has a place, the next
//! claim gives it its *turn*: it sets the job's start time to now, which is behind the ready jobs.

use std::mem::take;

use esker_coord_api::{
    Budget, ClaimReply, ClaimRequest, Claimed, Crash, DeathCheck, Gate, Job, JobState, LocalName,
    MAX_EXPIRED_PER_CLAIM, MAX_TURNS_PER_CLAIM, Name, NextTime, QueuePoll, QueueSettings, SettingsEdit,
    claim_sort_key, is_ahead, is_claim_expired, is_claimable, is_spared,
};

use super::{Jobs, Row};

/// The unexpired claims of a queue.
struct ValidClaims {
    count: i64,
    first_deadline: Option<i64>,
}

impl Jobs {
    /// Claims the jobs of a request. `token` tells this claim from earlier claims of the same jobs.
    pub(crate) fn claim(
        &mut self,
        request: &ClaimRequest,
        worker: &LocalName,
        token: i64,
        now: i64,
    ) -> ClaimReply {
        let queue = &request.queue;
        self.refund_claims_ahead(queue, now);
        // A worker that runs suspects alone spares them first, or the next step would mark them as dead.
        if request.admission.isolates() && self.gate(queue).settings.isolate {
            self.spare_last_attempts(queue, now);
        }
        // Bring the queue up to date: mark expired and exhausted jobs as dead, and wake the parent jobs that waited for
        // them.
        let dead = self.move_to_dead(queue, now, DeathCheck::AtClaim, MAX_EXPIRED_PER_CLAIM, |_| true);
        self.settle_steps(now);
        self.rewind(queue, now);

        let gate = self.gate(queue);
        let room = gate.room(
            request.count_with_ahead(&gate),
            self.valid_claims(queue, now).count,
            now,
        );
        let waiting = self.waiting_for_others(queue);
        let mut claimable: Vec<&mut Row> = self
            .rows_mut(queue)
            .filter(|row| {
                room > 0 && !row.is_locked && is_claimable(&row.job, now) && !waiting.contains(&row.job.id)
            })
            .collect();

        // A job that has gained its place goes behind the jobs that were ready before (CQ-14).
        if gate.settings.fair {
            claimable.sort_by_key(|row| row.job.run_at);
            let new = claimable
                .iter_mut()
                .filter(|row| row.needs_place() && row.fair_round <= 0 && row.job.state == JobState::Pending);
            for row in new.take(MAX_TURNS_PER_CLAIM) {
                row.job.run_at = now;
                row.fair_round = gate.round + 1;
            }
        }

        claimable.sort_by_key(|row| {
            let (priority, run_at, id) = claim_sort_key(&row.job);
            (priority, run_at, row.fair_round, id)
        });
        let mut ready = Budget::new(room)
            .take(claimable.iter().map(|row| (&row.job, row.crash)), |(job, _)| {
                job.payload.as_bytes().len()
            })
            .collect::<Vec<_>>();
        ready.truncate(request.limit_for_ready(ready.iter().map(|(job, _)| *job)));
        let (count, risky) = request.select(ready.into_iter(), gate.settings.isolate);

        let claim = |(position, row): (usize, &mut Row)| {
            row.token = token;
            row.is_claimed_ahead = position >= request.count;
            if let Some(key) = row.unique.take_if(|unique| !unique.lasts_until_done) {
                row.former_unique = Some(key);
            }
            let job = &mut row.job;
            job.state = JobState::Processing;
            job.worker = Some(worker.clone());
            job.claimed_at = Some(now);
            job.claim_expires_at = Some(now.saturating_add(job.options.visibility_timeout_s));
            job.attempts += 1;
            Claimed {
                job: job.clone(),
                token,
            }
        };
        let claimed: Vec<_> = claimable.into_iter().take(count).enumerate().map(claim).collect();

        // Count the claim against the rate limit, and advance the turns.
        if !claimed.is_empty() && gate.counts_claims() {
            self.gates
                .entry(queue.clone())
                .or_default()
                .spend(claimed.len(), now);
        }

        let reply = ClaimReply {
            jobs: claimed,
            risky,
            dead,
        };
        // The stored crash shows later that the suspect has run alone, so that it is not spared again.
        if let Some(suspect) = reply.claimed_suspect().and_then(|id| self.rows.get_mut(&id)) {
            suspect.crash = Some(Crash::Worker);
        }
        reply
    }

    /// Gives the jobs whose claims ahead have expired their attempt back, because they may not have started (CQ-40).
    fn refund_claims_ahead(&mut self, queue: &Name, now: i64) {
        for row in self.rows_mut(queue) {
            if !row.is_locked && is_claim_expired(&row.job, now) && take(&mut row.is_claimed_ahead) {
                row.job.attempts = (row.job.attempts - 1).max(0);
            }
        }
    }

    /// Gives a job its last attempt back if that claim has expired while other jobs ran too, because any of them may
    /// have caused the crash (CJ-47). The job becomes a suspect.
    fn spare_last_attempts(&mut self, queue: &Name, now: i64) {
        for row in self.rows_mut(queue) {
            if !row.is_locked && is_spared(&row.job, row.crash, now) {
                row.job.attempts = row.job.options.max_attempts - 1;
                row.crash = Some(Crash::Worker);
            }
        }
    }

    /// The jobs whose valid claims have this token, each with its stored crash.
    pub(crate) fn find_claims(
        &self,
        queue: &Name,
        worker: &LocalName,
        token: i64,
        now: i64,
    ) -> Vec<(i64, Option<Crash>)> {
        let has_claim = |row: &&Row| {
            let job = &row.job;
            job.queue == *queue
                && job.worker.as_ref() == Some(worker)
                && row.token == token
                && !is_claim_expired(job, now)
        };
        let claimed = self.rows.values().filter(has_claim);
        claimed.map(|row| (row.job.id, row.crash)).collect()
    }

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

    /// Handles a clock that was set back behind the last claim: restarts the rate limit, and moves the jobs that got
    /// their turns in the future back to now (CX-14).
    fn rewind(&mut self, queue: &Name, now: i64) {
        let Some(gate) = self.gates.get_mut(queue).filter(|gate| is_ahead(gate, now)) else {
            return;
        };
        gate.slot_second = 0;
        gate.slot_part = 0;

        for row in self
            .rows_mut(queue)
            .filter(|row| row.fair_round > 0 && row.job.state == JobState::Pending)
        {
            // The start of a job that was retried or snoozed is a real delay, and must stay. A tenant's job loses its
            // turn when its claim ends, so its start always comes from the turn.
            if row.extras.tenant.is_some() || row.job.attempts == 0 && row.sleeps_on.is_none() {
                row.job.run_at = row.job.run_at.min(now);
            }
        }
    }

    pub(crate) fn gate(&self, queue: &Name) -> Gate {
        self.gates.get(queue).copied().unwrap_or_default()
    }

    /// Changes a queue's settings and the record of which apps have declared them. Returns the new settings.
    pub(crate) fn edit_settings(&mut self, queue: &Name, edit: &SettingsEdit) -> QueueSettings {
        self.queues.insert(queue.clone());
        let gate = self.gates.entry(queue.clone()).or_default();
        self.owners.entry(queue.clone()).or_default().apply(gate, edit);
        gate.settings
    }

    fn valid_claims(&self, queue: &Name, now: i64) -> ValidClaims {
        let deadlines = self
            .all()
            .filter(|job| job.queue == *queue)
            .filter_map(|job| job.claim_expires_at);
        let valid: Vec<i64> = deadlines.filter(|deadline| *deadline >= now).collect();
        ValidClaims {
            count: i64::try_from(valid.len()).unwrap_or(i64::MAX),
            first_deadline: valid.into_iter().min(),
        }
    }

    /// The earliest time, not before `now`, at which a claim may get a job. `None` without such a job, or if the queue
    /// is paused.
    pub(crate) fn next_ready(&self, queue: &Name, now: i64) -> Option<i64> {
        // The clock was set back. A claim must run at once, to call `rewind`.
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
