//! The in-memory engine's implementation of `QueueEngine`, the internal calls for job queues. The trait documents each
//! call. Most only pass their arguments to `state.jobs`, which has the jobs of all queues.
//!
//! A *claim* is a worker's exclusive, temporary hold on a job. Its *token* tells it from other claims of that job. A
//! *unique key* or an *idempotency key* makes a repeated enqueue return the existing job.
//!
//! Each call runs a closure atomically on the store's state, with the current time in unix seconds:
//!
//! - `self.view` only reads.
//! - `self.write` changes the state. The closure's third argument collects the channels whose listeners are woken
//!   afterwards. `channels::queue` wakes the workers that wait for jobs, and `channels::taken` makes workers check
//!   whether they have lost a claimed job.
//! - `self.write_holding` first waits until no open transaction has locked the new jobs' `keys`, and afterwards wakes
//!   the given channel.
//! - `self.with_claim` runs the closure only if the claim is still valid, and returns whether it was.

use esker_coord_api::{
    BoxFuture, Claim, Enqueued, LocalName, Name, QueueSettings, Result, channels,
    internal::{
        ClaimEnd, Crash, Exchange, ExchangeReply, FullJob, JobExtras, KeyKind, QueueEngine, QueuePoll,
        SettingsEdit,
    },
};

use crate::{
    MemoryEngine,
    engine::{ack, add_report},
    transactions::transaction::keys,
};

impl QueueEngine for MemoryEngine {
    fn enqueue_full(&self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_holding(
            keys(&queue, &jobs),
            Some(channels::queue(&queue)),
            move |state, now| {
                let enqueue = |job| state.jobs.enqueue(&queue, job, now);
                jobs.into_iter().map(enqueue).collect()
            },
        )
    }

    fn enqueue_or_find(&self, queue: Name, job: FullJob) -> BoxFuture<'_, Result<Enqueued>> {
        let resources = keys(&queue, std::slice::from_ref(&job));
        self.write_holding(resources, Some(channels::queue(&queue)), move |state, now| {
            let last_id = state.jobs.last_id;
            let id = state.jobs.enqueue(&queue, job, now);
            // Ids only grow, so an old id means that the job repeats an existing one.
            Enqueued::new(id, id <= last_id)
        })
    }

    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>> {
        self.view(|state, now| match kind {
            // `holder` finds the live job that has the unique key.
            KeyKind::Unique => state.jobs.holder(&queue, &key).map(|row| row.job.id),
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

    /// The most jobs that a worker with several queues should claim from one of them at a time. This engine sets no
    /// limit.
    fn longest_turn(&self) -> usize {
        usize::MAX
    }

    /// Acknowledges a worker's finished jobs, and claims new ones in the same step.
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

    /// Returns the ids of the jobs that the worker holds under this token, each with the crash that ended its previous
    /// attempt, if any.
    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        self.view(|state, now| state.jobs.find_claims(&queue, &worker, token, now))
    }

    /// Ends a claim without acknowledging the job, and stores with the job whether a crash ended the attempt.
    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<bool>> {
        self.with_claim(&queue, &claim, |jobs, now| {
            jobs.end_claim(claim.id, end, crash, now)
        })
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| {
            // `held` returns the job only if the claim is still valid.
            if let Some(job) = state.jobs.held(&queue, &claim, now) {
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

    /// Passes a job's result to its parent job and to the queue's journal (its log of changes), if those exist.
    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, wakes| {
            add_report(state, &queue, &claim, &result, now, wakes);
        })
    }

    /// Shortens the claims that seem to begin in the future because the clock was set back.
    fn cut_leases(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.jobs.cut_leases(&queue, now))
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
