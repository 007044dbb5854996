//! The engine's calls for queues and their claims.

use esker_coord_api::{
    AbsenceReason, BlockedKeys, BoxFuture, CheckedJob, Claim, ClaimEnd, Controls, Crash, Enqueued, Exchange,
    ExchangeReply, Job, JobExtras, JobState, KeyKind, LocalName, Name, NextTime, QueueEngine, QueuePoll,
    QueueSettings, Result, SettingsEdit, StreamEvent, channels,
};

use crate::{
    SqliteEngine,
    admin::rewind,
    queues::{
        self, Children, acks, claimed_jobs, claims, dead, exchange, idempotency, journal, keyed, places,
        polls, settings,
    },
    workflows::repair,
};

impl QueueEngine for SqliteEngine {
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        if queues::large_writes::is_large_ack(&claims) {
            return self.write_alone_at(move |tx, now| acks::ack(tx, &queue, &claims, now));
        }
        self.write_at(move |tx, now| acks::ack(tx, &queue, &claims, now))
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| claimed_jobs::heartbeat(tx, &queue, &claim, extend, now))
    }

    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(
            move |tx, now| Ok(queues::cancel(tx.connection(), &queue, id, Children::Keep, now)? > 0),
        )
    }

    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.read_at(move |snapshot, _| queues::get_job(snapshot.connection(), &queue, id))
    }

    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, now| {
            let moved = dead::sweep_expired(tx.connection(), &queue, now)?;
            if moved > 0 {
                // Workers must check whether they still hold their jobs, and whether other jobs can start.
                tx.wake(&channels::taken(&queue));
                tx.wake(&channels::queue(&queue));
            }
            Ok(moved)
        })
    }

    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| journal::keep(tx.connection(), &queue, keep))
    }

    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        let journal = Name::journal(&queue);
        self.read_flushed(move |snapshot| journal::changes(snapshot.connection(), &journal, job, after))
    }

    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| journal::report_progress(tx, &queue, &claim, &report, now))
    }

    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.read_at(move |snapshot, now| {
            let next = polls::next_ready(snapshot.connection(), &queue, now)?;
            Ok(next.map(|at| NextTime::new(at, now)))
        })
    }

    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        self.read_at(|snapshot, _| settings::controls(snapshot.connection()))
    }

    fn unused_places(&self, queue: Name) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.read_at(move |snapshot, now| places::unused(snapshot.connection(), &queue, now))
    }

    fn take_places(&self, queue: Name, holders: Vec<i64>) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| places::take(tx.connection(), &queue, &holders, now))
    }

    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, now| dead::redrive(tx, &queue, &dead::ALL, None, now))
    }

    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, _| dead::purge(tx.connection(), &queue))
    }

    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        if queues::large_writes::is_large_enqueue(&jobs) {
            return self.write_alone_at(move |tx, now| queues::enqueue(tx, &queue, &jobs, now));
        }
        self.write_at(move |tx, now| queues::enqueue(tx, &queue, &jobs, now))
    }

    fn enqueue_or_find(&self, queue: Name, job: CheckedJob) -> BoxFuture<'_, Result<Enqueued>> {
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
                .map(|queue| polls::poll(snapshot.connection(), queue, now))
                .collect()
        })
    }

    /// A claim from one more queue costs little on SQLite. The jobs of all queues are stored in the order of their enqueues, so
    /// taking many from a single queue writes more pages.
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
    ) -> BoxFuture<'_, Result<Option<JobState>>> {
        self.write_at(move |tx, now| claimed_jobs::end_claim(tx, &queue, &claim, end, crash, now))
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| claimed_jobs::set_attempts(tx, &queue, &claim, attempts, now))
    }

    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| claimed_jobs::add_options(tx, &queue, &claim, &options, now))
    }

    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>> {
        self.read_at(move |snapshot, _| queues::was_cancelled(snapshot.connection(), &claim))
    }

    fn absence(&self, id: i64) -> BoxFuture<'_, Result<AbsenceReason>> {
        self.read_at(move |snapshot, _| queues::ended::absence(snapshot.connection(), id))
    }

    fn blocked_keys(&self) -> BoxFuture<'_, Result<Vec<BlockedKeys>>> {
        self.read_at(|snapshot, _| queues::ended::blocked_keys(snapshot.connection()))
    }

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

    fn shorten_future_claims(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let name = queue.clone();
            let has_work = self
                .read_at(move |snapshot, now| rewind::has_future_leases(snapshot.connection(), &name, now));
            if has_work.await? {
                self.write_at(move |tx, now| rewind::shorten_future_claims(tx, &queue, now))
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
