//! The engine's internal calls for queues and their claims.
//!
//! A *claim*, or lease, is a worker's temporary hold on a job. `read_at` and `write_at` run a closure in a snapshot
//! or in the next commit, and pass it the current time. Some methods read first, so that they take SQLite's write
//! lock only if there is something to write. `QueueEngine` documents each method.

use esker_coord_api::{
    BoxFuture, Claim, Enqueued, LocalName, Name, QueueSettings, Result,
    internal::{
        ClaimEnd, Crash, Exchange, ExchangeReply, FullJob, JobExtras, KeyKind, QueueEngine, QueuePoll,
        SettingsEdit,
    },
};

use crate::{
    SqliteEngine,
    admin::rewind,
    queues::{self, claims, dead, exchange, idempotency, journal, keyed, settings},
    workflows::repair,
};

impl QueueEngine for SqliteEngine {
    fn enqueue_full(&self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_at(move |tx, now| queues::enqueue(tx, &queue, &jobs, now))
    }

    fn enqueue_or_find(&self, queue: Name, job: FullJob) -> BoxFuture<'_, Result<Enqueued>> {
        self.write_at(move |tx, now| keyed::enqueue_or_find(tx, &queue, job, now))
    }

    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>> {
        self.read_at(move |snapshot, now| keyed::find(snapshot.connection(), &queue, kind, &key, now))
    }

    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>> {
        self.write_at(move |tx, _| settings::edit(tx, &queue, &edit))
    }

    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>> {
        self.read_at(move |snapshot, now| {
            queues
                .iter()
                .map(|queue| claims::poll(snapshot.connection(), queue, now))
                .collect()
        })
    }

    /// The number of jobs beyond which a worker gains nothing by taking them from one queue instead of several.
    ///
    /// It is small, because a claim from one more queue costs little on SQLite. Jobs are stored in the order of their
    /// enqueues, so taking many from a single queue writes more pages.
    fn longest_turn(&self) -> usize {
        10
    }

    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        Box::pin(exchange::run(self, exchange))
    }

    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        self.read_at(move |snapshot, now| claims::find(snapshot.connection(), &queue, &worker, token, now))
    }

    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| queues::end_claim(tx, &queue, &claim, end, crash, now))
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| queues::set_attempts(tx, &queue, &claim, attempts, now))
    }

    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| queues::add_options(tx, &queue, &claim, &options, now))
    }

    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>> {
        self.read_at(move |snapshot, _| queues::was_cancelled(snapshot.connection(), &claim))
    }

    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let id = claim.id;
            // The result is written only if the queue's journal or a parent job will read it.
            let has_reader = self.read_at(move |snapshot, _| journal::has_reader(snapshot.connection(), id));
            if has_reader.await? {
                self.write_at(move |tx, now| journal::report(tx, &queue, &claim, &result, now))
                    .await?;
            }
            Ok(())
        })
    }

    fn cut_leases(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // Shortens the claims that lie in the future because the clock was set back.
            let of = queue.clone();
            let has_work =
                self.read_at(move |snapshot, now| rewind::has_future_leases(snapshot.connection(), &of, now));
            if has_work.await? {
                self.write_at(move |tx, now| rewind::cut_leases(tx, &queue, now))
                    .await?;
            }
            Ok(())
        })
    }

    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| repair::run_now(tx, &queue, id, now))
    }

    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, _| dead::delete_one(tx.connection(), &queue, id))
    }

    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| Ok(idempotency::forget(tx.connection(), &queue)?))
    }
}
