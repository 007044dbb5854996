//! Claims: which jobs a worker gets under the queue's settings (CQ-02).
//!
//! A claim first brings the queue up to date. It then sorts the claimable jobs, and takes as many as the [`Gate`] and the request's
//! [`Admission`](esker_coord_api::Admission) allow.
//!
//! In a fair queue, keys and tenants take turns, so that one backlog cannot delay all others. Once a job has a place, the next
//! claim gives it its *turn*: it sets the job's start time to now, which is behind the ready jobs.

use std::mem::take;

use esker_coord_api::{
    Budget, ClaimReply, ClaimRequest, Claimed, Crash, DeathCheck, Gate, Job, JobState, LocalName,
    MAX_EXPIRED_PER_CLAIM, MAX_TURNS_PER_CLAIM, Name, QueueSettings, SettingsEdit, claim_sort_key, is_ahead,
    is_claim_expired, is_claimable, is_spared,
};

use super::{Jobs, Row, Turn};

/// The unexpired claims of a queue.
pub(super) struct ValidClaims {
    pub(super) count: i64,
    pub(super) first_deadline: Option<i64>,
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
        let dead = self.bring_up_to_date(request, now);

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

        if gate.settings.fair {
            give_turns(&mut claimable, &gate, now);
        }
        claimable.sort_by_key(|row| {
            let (priority, run_at, id) = claim_sort_key(&row.job);
            (priority, run_at, row.turn, id)
        });
        let mut ready = Budget::new(room)
            .take(claimable.iter().map(|row| (&row.job, row.crash)), |(job, _)| {
                job.payload.as_bytes().len()
            })
            .collect::<Vec<_>>();
        ready.truncate(request.limit_for_ready(ready.iter().map(|(job, _)| *job)));
        let (count, risky) = request.select(ready.into_iter(), gate.settings.isolate);

        let claim = |(position, row): (usize, &mut Row)| {
            row.is_claimed_ahead = position >= request.count;
            row.claim(worker, token, now)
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

    /// Applies what the passing of time has done to the request's queue. Returns the jobs that it has marked as dead.
    fn bring_up_to_date(&mut self, request: &ClaimRequest, now: i64) -> Vec<Job> {
        let queue = &request.queue;
        self.refund_claims_ahead(queue, now);
        // A worker that runs suspects alone spares them first, or the next step would mark them as dead.
        if request.admission.isolates() && self.gate(queue).settings.isolate {
            self.spare_last_attempts(queue, now);
        }
        let dead = self.move_to_dead(queue, now, DeathCheck::AtClaim, MAX_EXPIRED_PER_CLAIM, |_| true);
        // This wakes the parents that have waited for those jobs.
        self.settle_steps(now);
        self.repair_after_clock_change(queue, now);
        dead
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

    /// Handles a clock that was set back behind the last claim: restarts the rate limit, and moves the jobs that got
    /// their turns in the future back to now (CX-14).
    fn repair_after_clock_change(&mut self, queue: &Name, now: i64) {
        let Some(gate) = self.gates.get_mut(queue).filter(|gate| is_ahead(gate, now)) else {
            return;
        };
        gate.slot_second = 0;
        gate.slot_part = 0;

        for row in self
            .rows_mut(queue)
            .filter(|row| row.has_turn() && row.job.state == JobState::Pending)
        {
            // The start of a job that was retried or snoozed is a real delay, and must stay. A tenant's job loses its
            // turn when its claim ends, so its start always comes from the turn.
            if row.extras.tenant.is_some() || row.job.attempts == 0 && !row.has_begun {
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

    pub(super) fn valid_claims(&self, queue: &Name, now: i64) -> ValidClaims {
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
}

impl Row {
    /// Begins the job's next attempt.
    fn claim(&mut self, worker: &LocalName, token: i64, now: i64) -> Claimed {
        self.token = token;
        if let Some(key) = self.unique.take_if(|unique| !unique.lasts_until_done) {
            self.former_unique = Some(key);
        }
        let job = &mut self.job;
        job.state = JobState::Processing;
        job.worker = Some(worker.clone());
        job.claimed_at = Some(now);
        job.claim_expires_at = Some(now.saturating_add(job.options.visibility_timeout_s));
        job.attempts += 1;
        Claimed {
            job: job.clone(),
            token,
        }
    }
}

/// Moves each job that has gained its place behind the jobs that were ready before (CQ-14).
fn give_turns(claimable: &mut [&mut Row], gate: &Gate, now: i64) {
    claimable.sort_by_key(|row| row.job.run_at);
    let without_turn = claimable
        .iter_mut()
        .filter(|row| row.needs_place() && !row.has_turn() && row.job.state == JobState::Pending);
    for row in without_turn.take(MAX_TURNS_PER_CLAIM) {
        row.job.run_at = now;
        row.turn = Turn::Given {
            round: gate.round + 1,
        };
    }
}
