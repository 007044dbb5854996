//! The internal calls of an engine for queues and their claims.
//!
//! An *engine* implements the store on one kind of database. A *claim* is a worker's temporary hold on a job, and is
//! *valid* until it expires or ends. A worker claims several jobs with one request, and those claims share a random
//! *token*. To *acknowledge* a job is to end its claim as done. A job is *live* while it is pending or claimed, and
//! *dead* once it has failed permanently. A job's *stored crash* records that its previous attempt ended with the death of
//! a process or a worker.

use crate::{
    BoxFuture, Claim, LocalName, Name, QueueSettings, Result,
    queues::{
        claim_end::{ClaimEnd, Crash},
        exchange::{Exchange, ExchangeReply, QueuePoll},
        extras::{FullJob, JobExtras},
        keyed::{Enqueued, KeyKind},
        owners::SettingsEdit,
    },
};

/// A claimed job's id, and its stored crash.
type FoundClaim = (i64, Option<Crash>);

/// The part of a [`FullEngine`](crate::internal::FullEngine) for queues and their claims.
pub trait QueueEngine: Send + Sync {
    /// Like [`enqueue`](crate::Engine::enqueue), with all options.
    fn enqueue_full(&self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Like [`enqueue_full`](Self::enqueue_full) for one job, and says whether an earlier job already had its unique
    /// key or idempotency key (CJ-40).
    fn enqueue_or_find(&self, queue: Name, job: FullJob) -> BoxFuture<'_, Result<Enqueued>>;

    /// Returns the id of the job that has this unique key or idempotency key (CJ-41).
    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>>;

    /// Like [`configure`](crate::Engine::configure), and records in the same transaction which apps have declared the
    /// settings (CD-06).
    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>>;

    /// Like [`next_work`](crate::Engine::next_work), for several queues and with their priorities (CQ-20).
    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>>;

    /// The number of jobs beyond which a worker gains nothing by claiming them from one queue instead of several. A
    /// worker serves its queues in turns of at most this many jobs. Long turns save work, because each further queue in
    /// a request costs a search.
    fn longest_turn(&self) -> usize;

    /// Acknowledges jobs and claims others, in one transaction (CQ-20).
    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>>;

    /// Returns the jobs of a queue that `worker` has claimed under `token` and still holds, each with its stored crash
    /// (CQ-03).
    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<FoundClaim>>>;

    /// Ends a valid claim without acknowledging its job. If the job stays live, `crash` becomes its stored crash until
    /// its next claim ends. Every other way to end a claim clears the stored crash (CJ-21).
    ///
    /// Returns `false` if the claim is no longer valid.
    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Sets the number of attempts that the job of a valid claim has used (CJ-21).
    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>>;

    /// [Merges](JobExtras::merge) options into the job of a valid claim, and writes nothing if the job has them.
    ///
    /// This changes only the column `options`. Do not pass a tenant or an idempotency key, which engines also
    /// store elsewhere.
    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>>;

    /// Returns whether a job was cancelled under this claim (CJ-23). The engine may forget that once the claim has expired.
    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>>;

    /// Like [`report`](crate::Engine::report), but does not store the value as the job's progress. The value goes only
    /// to the queue's journal (the stream of its jobs' changes) and to the job that has spawned this one. If neither
    /// exists, nothing is written.
    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>>;

    /// Repairs a queue after the clock was set back: each claim that began in the future is shortened to last only its
    /// own length from now (CX-14).
    fn cut_leases(&self, queue: Name) -> BoxFuture<'_, Result<()>>;

    /// Makes a pending job with a future start ready now, and returns whether it did. If the job's handler is suspended
    /// in calls of `sleep`, those end now too (CI-05).
    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes one dead job, and returns whether the queue had it.
    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes all idempotency keys of a queue (WORK-26).
    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>>;
}
