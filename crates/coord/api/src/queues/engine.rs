//! The calls of an engine for queues and their claims.

use crate::{
    AbsenceReason, BlockedKeys, BoxFuture, CheckedJob, Claim, Controls, Job, JobState, LocalName, Name,
    NextTime, QueueSettings, Result, StreamEvent,
    queues::{
        checked_job::JobExtras,
        claim_end::{ClaimEnd, Crash},
        exchange::{Exchange, ExchangeReply},
        keyed::{Enqueued, KeyKind},
        owners::SettingsEdit,
        poll::QueuePoll,
    },
};

/// A claimed job's id, and its stored crash.
type FoundClaim = (i64, Option<Crash>);

/// The part of an [`Engine`](crate::Engine) for queues and their claims.
pub trait QueueEngine: Send + Sync {
    /// Deletes the jobs whose claims are still valid, in one transaction. Returns whether each claim was valid
    /// (CQ-03, CQ-06).
    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>>;

    /// Moves the deadline of a valid claim to `extend` seconds from now (CQ-03).
    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes a live job, claimed or not, and returns whether there was one (CQ-06). If a worker has claimed it, wakes
    /// [`channels::taken`](crate::wakes::channels::taken), which makes workers check whether they have lost a job.
    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Looks up a live or dead job in the queue (CQ-05).
    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>>;

    /// Marks all of the queue's jobs as dead where a [reason](crate::death_reason) applies, and returns the count.
    /// Deletes dead jobs that are past their retention period (CQ-05, CQ-06). Wakes
    /// [`channels::taken`](crate::wakes::channels::taken) if it marked any job.
    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Turns the queue's journal on or off for jobs that are enqueued from now on (CJ-15).
    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>>;

    /// Reads a job's changes from the queue's journal after this offset, in ascending order, within a
    /// [`Budget`](crate::Budget). Only an empty result marks the end.
    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Stores `report`, which is JSON, as the job's progress, and appends it to the journal if the job is journaled
    /// (CJ-26). Returns whether the claim is valid.
    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>>;

    /// Returns when the next job can be claimed: now if one is already claimable, or `None` if there is nothing to
    /// wait for (CQ-07). Ignores jobs with no attempts left, and jobs that will expire first.
    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>>;

    /// Redrives the dead jobs of the queue, the lowest id first, and returns how many are pending again (CI-02).
    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Deletes all dead jobs in the queue and returns how many there were (CI-02).
    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>>;

    /// Returns the settings of the queues. It leaves out the paused schedules.
    fn controls(&self) -> BoxFuture<'_, Result<Controls>>;

    /// Stores jobs and returns their ids, in order (CQ-09).
    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Like [`enqueue`](Self::enqueue) for one job, and says whether an earlier job already had its unique
    /// key or idempotency key (CJ-40).
    fn enqueue_or_find(&self, queue: Name, job: CheckedJob) -> BoxFuture<'_, Result<Enqueued>>;

    /// Returns the id of the job that has this unique key or idempotency key (CJ-41).
    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>>;

    /// Changes a queue's settings and returns them (CQ-11), and records which apps have declared them (CD-06). Wakes the queue and
    /// [`channels::taken`](crate::wakes::channels::taken).
    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>>;

    /// Returns when each queue next has a job to claim or to mark as dead (CQ-07), and that job's priority (CQ-20).
    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>>;

    /// Returns up to [`MAX_UNUSED_PLACES`](crate::MAX_UNUSED_PLACES) unclaimed jobs of other queues, each of which has a tenant's
    /// place that a due job of this queue waits for (CQ-28).
    fn unused_places(&self, queue: Name) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Gives the places of those jobs, if they are still unclaimed, to due jobs of this queue. Returns whether it moved any.
    fn take_places(&self, queue: Name, holders: Vec<i64>) -> BoxFuture<'_, Result<bool>>;

    /// The number of jobs beyond which a worker gains nothing by claiming them from one queue instead of several. A
    /// worker serves its queues in turns of at most this many jobs. Long turns save work, because each further queue in
    /// a request costs a search.
    fn longest_turn(&self) -> usize;

    /// Acknowledges jobs and claims others, in one transaction (CQ-20). A claim takes jobs in the contract's order (CQ-02), within a
    /// [`Budget`](crate::Budget), and marks jobs as dead where a [reason](crate::death_reason) applies.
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
    /// Returns the job's new state, or `None` if the claim is no longer valid.
    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<Option<JobState>>>;

    /// Sets the number of attempts that the job of a valid claim has used (CJ-21).
    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>>;

    /// [Merges](JobExtras::merge) options into the job of a valid claim, and writes nothing if the job has them.
    ///
    /// This changes only the column `options`. Do not pass a tenant or an idempotency key, which engines also
    /// store elsewhere.
    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>>;

    /// Returns whether a job was cancelled under this claim (CJ-23). The engine may forget that once the claim has expired.
    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>>;

    /// Returns why a job is not stored (CJ-63).
    fn absence(&self, id: i64) -> BoxFuture<'_, Result<AbsenceReason>>;

    /// Returns the queues in which dead jobs hold serial keys, ordered by name (CJ-64).
    fn blocked_keys(&self) -> BoxFuture<'_, Result<Vec<BlockedKeys>>>;

    /// Like [`report`](Self::report), but does not store the value as the job's progress. The value goes only
    /// to the queue's journal (the stream of its jobs' changes) and to the job that has spawned this one. If neither
    /// exists, nothing is written.
    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>>;

    /// Repairs a queue after the clock was set back: each claim that began in the future is shortened to last only its
    /// own length from now (CX-14).
    fn shorten_future_claims(&self, queue: Name) -> BoxFuture<'_, Result<()>>;

    /// Makes a pending job with a future start ready now, and returns whether it did. If the job's handler is suspended
    /// in calls of `sleep`, those end now too (CI-05).
    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes one dead job, and returns whether the queue had it.
    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>>;

    /// Deletes all idempotency keys of a queue (WORK-26).
    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>>;
}
