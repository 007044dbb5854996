//! Implements `QueueEngine`, the internal calls for job queues, on PostgreSQL. Each method forwards to the module that
//! has its SQL, and the trait documents the details.
//!
//! A *claim* is a worker's exclusive, temporary hold on a job, and its *token* is the number under which the worker has
//! claimed the job. An *exchange* acknowledges a worker's finished jobs and claims new ones in one call. A *dead* job
//! has failed permanently or expired.
//!
//! `self.run` runs an operation with the database handle, and lets it finish even if the caller drops the future.
//! `share` batches concurrent calls into one commit: `self.enqueues` collects the enqueues, and `self.exchanges` the
//! exchanges. `self.snapshots` detects an old snapshot that blocks the vacuum, so that claims and polls can skip the
//! rows of finished jobs.

use std::sync::Arc;

use esker_coord_api::{
    BoxFuture, Claim, Enqueued, LocalName, Name, QueueSettings, Result,
    internal::{
        ClaimEnd, Crash, Exchange, ExchangeReply, FullJob, JobExtras, KeyKind, QueueEngine, QueuePoll,
        SettingsEdit,
    },
};

use crate::{
    PostgresEngine,
    admin::rewind,
    engine::share,
    queues::{self, Enqueue, exchange, exchange::ExchangeCall, settings},
    worker::maintenance,
    workflows::repair,
};

impl QueueEngine for PostgresEngine {
    fn enqueue_full(&self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        let enqueuing = share(&self.enqueues, Enqueue { queue, jobs });
        Box::pin(async { Ok(enqueuing.await?.iter().map(|job| job.id).collect()) })
    }

    fn enqueue_or_find(&self, queue: Name, job: FullJob) -> BoxFuture<'_, Result<Enqueued>> {
        let enqueuing = share(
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
        let snapshots = Arc::clone(&self.snapshots);
        self.run(move |database| async move { exchange::poll(&database, &snapshots, &queues).await })
    }

    fn longest_turn(&self) -> usize {
        // A worker serves its queues in turns. This engine does not limit the number of jobs in one turn.
        usize::MAX
    }

    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        let snapshots = Arc::clone(&self.snapshots);
        share(&self.exchanges, ExchangeCall { exchange, snapshots })
    }

    /// Returns the id and the recorded crash of each job that the worker still holds under `token`.
    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        self.run(
            move |database| async move { exchange::find_claims(&database, &queue, &worker, token).await },
        )
    }

    /// Ends a claim without acknowledging its job, and records `crash` with the job. Returns `false` for a stale claim.
    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::end(&database, &queue, &claim, end, crash).await })
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        self.run(
            move |database| async move { queues::set_attempts(&database, &queue, &claim, attempts).await },
        )
    }

    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>> {
        self.run(
            move |database| async move { queues::add_options(&database, &queue, &claim, &options).await },
        )
    }

    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::was_cancelled(&database, &claim).await })
    }

    /// Passes a job's result to the job that has spawned it, and to the stream that records its queue's changes.
    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            queues::report(&database, queues::REPORT_RESULT, &queue, &claim, &result)
                .await
                .map(drop)
        })
    }

    /// Shortens the claims that began in the future, after the clock was set back.
    fn cut_leases(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { rewind::cut_leases(&database, &queue).await })
    }

    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { repair::run_now(&database, &queue, id).await })
    }

    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { queues::delete_dead(&database, &queue, id).await })
    }

    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { maintenance::forget_idempotency_keys(&database, &queue).await })
    }
}
