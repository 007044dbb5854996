//! The engine's calls for queues and their claims.

use esker_coord_api::{
    AbsenceReason, BlockedKeys, BoxFuture, CheckedJob, Claim, ClaimEnd, Controls, Crash, Enqueued, Exchange,
    ExchangeReply, Job, JobChange, JobExtras, JobState, KeyKind, LocalName, Name, NextTime, QueueEngine,
    QueuePoll, QueueSettings, Result, SettingsEdit, StepReset, StreamEvent, channels,
};

use crate::{
    MemoryEngine,
    engine::{ack, add_report, cancel},
    transactions::transaction::key_resources,
};

impl QueueEngine for MemoryEngine {
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.write(|state, now, wakes| {
            claims
                .iter()
                .map(|claim| ack(&mut state.jobs, &queue, claim, now, wakes))
                .collect()
        })
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        self.with_claim(&queue, &claim, |jobs, now| {
            let deadline = now.saturating_add(extend);
            let before = jobs
                .claimed_job(&queue, &claim, now)
                .and_then(|job| job.claim_expires_at.replace(deadline));
            // If the claim now ends earlier, the job may become claimable sooner.
            before.is_some_and(|before| deadline < before)
        })
    }

    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        self.view(|state, _| {
            let mut controls = Controls::default();
            controls.queues.extend(
                state
                    .jobs
                    .gates
                    .iter()
                    .map(|(name, gate)| (name.to_string(), gate.settings)),
            );
            controls
        })
    }

    fn unused_places(&self, queue: Name) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.view(|state, now| state.jobs.unused_places(&queue, now))
    }

    fn take_places(&self, queue: Name, holders: Vec<i64>) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| {
            wakes.push(channels::queue(&queue));
            state.jobs.take_places(&queue, &holders, now)
        })
    }

    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, wakes| cancel(&mut state.jobs, &queue, id, wakes))
    }

    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.view(|state, _| state.jobs.get(&queue, id).cloned())
    }

    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, now, wakes| {
            let moved = state.jobs.sweep(&queue, now, |_| true);
            if moved > 0 {
                wakes.extend([channels::taken(&queue), channels::queue(&queue)]);
            }
            moved
        })
    }

    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>> {
        self.write(|state, _, _| state.jobs.keep_journal(queue, keep))
    }

    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.view(move |state, _| {
            let journal = Name::journal(&queue);
            let changes = state.streams.after(&journal, after);
            let of_job = |event: &&StreamEvent| {
                let change = event.payload_as::<JobChange>();
                change.is_ok_and(|change| change.job == job)
            };
            changes.filter(of_job).cloned().collect()
        })
    }

    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| {
            let is_valid = add_report(state, &queue, &claim, &report, now, wakes);
            if is_valid {
                state.jobs.set_progress(claim.id, report);
            }
            is_valid
        })
    }

    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.view(|state, now| {
            let at = state.jobs.next_ready(&queue, now)?;
            Some(NextTime::new(at, now))
        })
    }

    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, now, wakes| {
            let redriven = state.jobs.redrive(&queue, now, &StepReset::default(), |_| true);
            wakes.extend((redriven > 0).then(|| channels::queue(&queue)));
            redriven
        })
    }

    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, _, _| state.jobs.purge(&queue))
    }

    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_holding(
            key_resources(&queue, &jobs),
            Some(channels::queue(&queue)),
            move |state, now| {
                let enqueue = |job| state.jobs.enqueue(&queue, job, now);
                jobs.into_iter().map(enqueue).collect()
            },
        )
    }

    fn enqueue_or_find(&self, queue: Name, job: CheckedJob) -> BoxFuture<'_, Result<Enqueued>> {
        let resources = key_resources(&queue, std::slice::from_ref(&job));
        self.write_holding(resources, Some(channels::queue(&queue)), move |state, now| {
            let last_id = state.jobs.last_id;
            let id = state.jobs.enqueue(&queue, job, now);
            // Ids only grow, so an old id means that the job repeats an existing one.
            Enqueued::new(id, id <= last_id)
        })
    }

    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>> {
        self.view(|state, now| match kind {
            KeyKind::Unique => state.jobs.unique_key_holder(&queue, &key).map(|row| row.job.id),
            KeyKind::Idempotency => state.jobs.idempotency_keys.find(&queue, &key, now),
        })
    }

    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>> {
        self.write(|state, _, wakes| {
            wakes.extend([channels::queue(&queue), channels::taken(&queue)]);
            state.jobs.edit_settings(&queue, &edit)
        })
    }

    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>> {
        self.view(|state, now| queues.iter().map(|queue| state.jobs.poll(queue, now)).collect())
    }

    fn longest_turn(&self) -> usize {
        usize::MAX
    }

    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        self.write(|state, now, wakes| {
            let acked = exchange
                .acks
                .iter()
                .map(|(queue, claim)| ack(&mut state.jobs, queue, claim, now, wakes))
                .collect();
            let claim = |request| state.jobs.claim(request, &exchange.worker, exchange.token, now);
            ExchangeReply {
                acked,
                claims: exchange.claims.iter().map(claim).collect(),
            }
        })
    }

    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        self.view(|state, now| state.jobs.find_claims(&queue, &worker, token, now))
    }

    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<Option<JobState>>> {
        let mut state = JobState::Dead;
        let ending = self.with_claim(&queue, &claim, |jobs, now| {
            let is_pending = jobs.end_claim(claim.id, end, crash, now);
            if is_pending {
                state = JobState::Pending;
            }
            is_pending
        });
        Box::pin(async move { Ok(ending.await?.then_some(state)) })
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| {
            if let Some(job) = state.jobs.claimed_job(&queue, &claim, now) {
                job.attempts = attempts;
            }
        })
    }

    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.jobs.add_options(&queue, &claim, &options, now))
    }

    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>> {
        self.view(|state, _| state.jobs.was_cancelled(&claim))
    }

    fn absence(&self, id: i64) -> BoxFuture<'_, Result<AbsenceReason>> {
        self.view(move |state, _| state.jobs.absence(id))
    }

    fn blocked_keys(&self) -> BoxFuture<'_, Result<Vec<BlockedKeys>>> {
        self.view(|state, _| state.jobs.blocked_keys())
    }

    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, wakes| {
            add_report(state, &queue, &claim, &result, now, wakes);
        })
    }

    fn shorten_future_claims(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.jobs.shorten_future_claims(&queue, now))
    }

    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, _| state.jobs.run_now(&queue, id, now))
    }

    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, _| state.jobs.delete_dead(&queue, id))
    }

    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.write(|state, _, _| state.jobs.idempotency_keys.forget(&queue))
    }
}
