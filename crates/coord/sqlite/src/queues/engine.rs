//! Implements `QueueEngine`, the internal interface through which queues and workers reach the database, for SQLite.
//! Each method delegates to the module that has the SQL.
//!
//! A *claim*, or lease, is a worker's temporary hold on a job. The claims from one request share a random *token*. A
//! `Crash` is stored with a job whose last attempt ended with the death of a process. A job is *dead* once it has
//! failed permanently. An enqueue can carry a *unique key* or an *idempotency key*, by which a repeated enqueue is
//! recognised.
//!
//! `read_at` runs a closure in a snapshot, and `write_at` in the next commit. Both pass it the current time. Some
//! methods read first, so that they take SQLite's write lock only if there is something to write.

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
    /// Stores jobs with all their options, and returns their ids.
    fn enqueue_full(&self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_at(move |tx, now| queues::enqueue(tx, &queue, &jobs, now))
    }

    /// Stores a job, or returns the earlier job that has its unique key or idempotency key.
    fn enqueue_or_find(&self, queue: Name, job: FullJob) -> BoxFuture<'_, Result<Enqueued>> {
        self.write_at(move |tx, now| keyed::enqueue_or_find(tx, &queue, job, now))
    }

    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>> {
        self.read_at(move |snapshot, now| keyed::find(snapshot.connection(), &queue, kind, &key, now))
    }

    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>> {
        self.write_at(move |tx, _| settings::edit(tx, &queue, &edit))
    }

    /// Tells for each queue when it next has work, and with which priority.
    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>> {
        self.read_at(move |snapshot, now| {
            queues
                .iter()
                .map(|queue| claims::poll(snapshot.connection(), queue, now))
                .collect()
        })
    }

    /// Returns the most jobs that a worker claims from one queue before the next queue has its turn.
    ///
    /// The number is small, because a claim from one more queue costs little on SQLite. The jobs of all queues are
    /// stored in the order of their enqueues, so taking many from a single queue writes more pages.
    fn longest_turn(&self) -> usize {
        10
    }

    /// Acknowledges finished jobs and claims new ones, in one commit.
    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        Box::pin(exchange::run(self, exchange))
    }

    /// Returns the id and the stored crash of each job that `worker` still holds under `token`.
    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        self.read_at(move |snapshot, now| claims::find(snapshot.connection(), &queue, &worker, token, now))
    }

    /// Makes a claimed job pending or dead. Returns `false` if the claim is no longer valid.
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

    /// Passes a job's result to its readers: the queue's journal (the stream of its jobs' changes), and the job that
    /// has spawned it. Without a reader, nothing is written.
    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let id = claim.id;
            let has_reader = self.read_at(move |snapshot, _| journal::has_reader(snapshot.connection(), id));
            if has_reader.await? {
                self.write_at(move |tx, now| journal::report(tx, &queue, &claim, &result, now))
                    .await?;
            }
            Ok(())
        })
    }

    /// Repairs a queue after the clock was set back: each claim that began in the future is shortened to last only its
    /// own length from now.
    fn cut_leases(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let name = queue.clone();
            let has_work = self
                .read_at(move |snapshot, now| rewind::has_future_leases(snapshot.connection(), &name, now));
            if has_work.await? {
                self.write_at(move |tx, now| rewind::cut_leases(tx, &queue, now))
                    .await?;
            }
            Ok(())
        })
    }

    /// Makes a job with a future start ready now, and returns whether it did.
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
