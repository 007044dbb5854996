//! The engine's calls for queues and their claims.

use std::sync::Arc;

use esker_coord_api::{
    AbsenceReason, BlockedKeys, BoxFuture, CheckedJob, Claim, ClaimEnd, Controls, Crash, Enqueued, Exchange,
    ExchangeReply, Job, JobExtras, JobState, KeyKind, LocalName, Name, NextTime, QueueEngine, QueuePoll,
    QueueSettings, Result, SettingsEdit, StreamEvent,
};
use tokio_postgres::types::Type;

use crate::{
    PostgresEngine,
    admin::rewind,
    engine::submit,
    queues::{
        self, acks::Ack, claimed_jobs, dead, enqueue::Enqueue, exchange::ExchangeCall, job, polls,
        results::ReportResult, settings,
    },
    streams,
    worker::maintenance,
    workflows::repair,
};

impl QueueEngine for PostgresEngine {
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.batch_policy.note_acks(&queue, claims.len());
        submit(&self.acks, Ack { queue, claims })
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(
            move |database| async move { claimed_jobs::heartbeat(&database, &queue, &claim, extend).await },
        )
    }

    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::cancel(&database, &queue, id).await })
    }

    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.run(move |database| async move {
            let parameters = [(&queue.as_str() as _, Type::TEXT), (&id as _, Type::INT8)];
            let rows = database.read(queues::GET, &parameters).await?;
            Ok(rows.first().map(|row| job::read(row, 0, &queue)))
        })
    }

    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { dead::sweep(&database, &queue).await })
    }

    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { queues::keep_journal(&database, &queue, keep).await })
    }

    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        let journal = Name::journal(&queue);
        self.run(move |database| async move { streams::job_changes(&database, journal, job, after).await })
    }

    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>> {
        self.run(
            move |database| async move { claimed_jobs::report(&database, &queue, &claim, &report).await },
        )
    }

    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.run(move |database| async move { queues::next_ready(&database, &queue).await })
    }

    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        self.run(move |database| async move { settings::controls(&database).await })
    }

    fn unused_places(&self, queue: Name) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.run(move |database| async move { queues::places::unused(&database, &queue).await })
    }

    fn take_places(&self, queue: Name, holders: Vec<i64>) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::places::take(&database, &queue, &holders).await })
    }

    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { dead::redrive_all(&database, &queue).await })
    }

    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { dead::purge(&database, &queue).await })
    }

    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        let enqueuing = submit(&self.enqueues, Enqueue { queue, jobs });
        Box::pin(async { Ok(enqueuing.await?.iter().map(|job| job.id).collect()) })
    }

    fn enqueue_or_find(&self, queue: Name, job: CheckedJob) -> BoxFuture<'_, Result<Enqueued>> {
        let enqueuing = submit(
            &self.enqueues,
            Enqueue {
                queue,
                jobs: vec![job],
            },
        );
        Box::pin(async { Ok(enqueuing.await?[0]) })
    }

    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>> {
        self.run(move |database| async move { queues::find_by_key(&database, &queue, kind, &key).await })
    }

    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>> {
        self.run(move |database| async move { settings::edit(&database, &queue, &edit).await })
    }

    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>> {
        let snapshots = Arc::clone(&self.snapshot_watch);
        self.run(move |database| async move { polls::poll(&database, &snapshots, &queues).await })
    }

    fn longest_turn(&self) -> usize {
        usize::MAX
    }

    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        for acks in exchange.acks.chunk_by(|(a, _), (b, _)| a == b) {
            self.batch_policy.note_acks(&acks[0].0, acks.len());
        }
        let min_batch_sizes = exchange
            .claims
            .iter()
            .map(|request| self.batch_policy.note_claim(request));
        let call = ExchangeCall {
            min_batch_sizes: min_batch_sizes.collect(),
            snapshots: Arc::clone(&self.snapshot_watch),
            quiet_queues: Arc::clone(&self.quiet_queues),
            exchange,
        };
        submit(&self.exchanges, call)
    }

    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        self.run(
            move |database| async move { claimed_jobs::find_claims(&database, &queue, &worker, token).await },
        )
    }

    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<Option<JobState>>> {
        self.run(
            move |database| async move { claimed_jobs::end(&database, &queue, &claim, end, crash).await },
        )
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            claimed_jobs::set_attempts(&database, &queue, &claim, attempts).await
        })
    }

    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            claimed_jobs::add_options(&database, &queue, &claim, &options).await
        })
    }

    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { claimed_jobs::was_cancelled(&database, &claim).await })
    }

    fn absence(&self, id: i64) -> BoxFuture<'_, Result<AbsenceReason>> {
        self.run(move |database| async move { queues::ended::absence(&database, id).await })
    }

    fn blocked_keys(&self) -> BoxFuture<'_, Result<Vec<BlockedKeys>>> {
        self.run(move |database| async move { queues::ended::blocked_keys(&database).await })
    }

    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        submit(
            &self.results,
            ReportResult {
                queue,
                claim,
                json: result,
            },
        )
    }

    fn shorten_future_claims(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { rewind::shorten_future_claims(&database, &queue).await })
    }

    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { repair::run_now(&database, &queue, id).await })
    }

    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { dead::delete_dead(&database, &queue, id).await })
    }

    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { maintenance::forget_idempotency_keys(&database, &queue).await })
    }
}
