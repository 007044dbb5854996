//! Gives back the jobs of a claim whose answer was lost (CQ-03).
//!
//! If a call that claims jobs fails with an unknown outcome, it may have committed. Its jobs would then wait for their
//! visibility timeout and lose an attempt, although nobody runs them. Each call stores a random token with its jobs, so
//! the worker can find exactly those jobs, and release them. Unlike running them, this needs no free slots, and also
//! works while the worker stops.
//!
//! An empty search is not final, because the call may still be on its way to the database. So `watch` repeats the
//! search for up to `LATE_COMMIT_WINDOW`.
//!
//! A silent connection may take longer to fail than the visibility timeout. So while an answer is overdue,
//! `renew_while_overdue` extends the hold on any jobs that the call has claimed.

use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::{Backoff, Instant, sleep};
use futures_util::future::{Either, select, try_join_all};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{Claim, ClaimEnd, Crash, Engine, LocalName, Name, Result};

/// How long after its failure a call is still expected to commit. Jobs that it claims later wait for their timeout.
const LATE_COMMIT_WINDOW: Duration = Duration::from_mins(5);

/// The time after which a call is overdue, and the time between two renewals of its claims.
const OVERDUE_INTERVAL: Duration = Duration::from_secs(1);

/// A claim from one queue that has failed with an unknown outcome.
#[derive(Clone, PartialEq)]
pub(super) struct UnansweredClaim {
    pub(super) queue: Name,
    pub(super) token: i64,
    /// True if the call was allowed to take a suspect. The release then stores `Crash::Worker` with the call's jobs, so
    /// that a suspect stays one (CJ-21).
    pub(super) admits_suspect: bool,
    pub(super) failed_at: Instant,
}

/// The unanswered claims of one worker.
pub(super) struct LostClaims {
    engine: Arc<dyn Engine>,
    worker: LocalName,
    unanswered: Mutex<Vec<UnansweredClaim>>,
    has_new_entry: Notify,
}

impl LostClaims {
    pub(super) fn new(engine: Arc<dyn Engine>, worker: LocalName) -> Self {
        Self {
            engine,
            worker,
            unanswered: Mutex::default(),
            has_new_entry: Notify::new(),
        }
    }

    pub(super) fn add(&self, claim: UnansweredClaim) {
        self.unanswered().push(claim);
        self.has_new_entry.notify_one();
    }

    /// Searches for the jobs of unanswered claims and releases them, with growing pauses. It never resolves.
    pub(super) async fn watch(&self) {
        loop {
            self.has_new_entry.notified().await;

            let mut backoff = Backoff::default();
            while !self.unanswered().is_empty() {
                // An error is ignored, because the next round retries, and the claim loop logs that the database fails.
                let _repeated = self.release_all().await;

                // A new entry ends the pause and resets the backoff, because the pause may have grown longer than the
                // visibility timeout of the new claim.
                let pause = sleep(backoff.pause());
                if let Either::Left(_) = select(pin!(self.has_new_entry.notified()), pin!(pause)).await {
                    backoff.reset();
                }
            }
        }
    }

    /// Renews the claims that the call with this token has made. The caller runs this beside the call, and drops it
    /// when the call returns. It never resolves.
    pub(super) async fn renew_while_overdue(&self, queues: impl Iterator<Item = &Name> + Clone, token: i64) {
        loop {
            sleep(OVERDUE_INTERVAL).await;
            for queue in queues.clone() {
                // An error is ignored, because the overdue call itself fails if the database does.
                let _repeated = self.renew(queue, token).await;
            }
        }
    }

    /// Extends the claims that have this token in one queue.
    async fn renew(&self, queue: &Name, token: i64) -> Result<()> {
        let found = self
            .engine
            .find_claims(queue.clone(), self.worker.clone(), token)
            .await?;
        let renew = async |(id, _)| {
            let Some(job) = self.engine.get_job(queue.clone(), id).await? else {
                return Ok(false);
            };
            // Extend by the full visibility timeout. If the answer still arrives, the worker assumes that the claim
            // lasts that long, so the stored deadline must not be earlier.
            let timeout_s = job.options.visibility_timeout_s;
            self.engine
                .heartbeat(queue.clone(), self.claim(id, token), timeout_s)
                .await
        };
        try_join_all(found.into_iter().map(renew)).await.map(drop)
    }

    fn claim(&self, id: i64, token: i64) -> Claim {
        let worker = self.worker.clone();
        Claim { id, worker, token }
    }

    /// Releases the jobs of unanswered claims one last time, before the worker exits. Transient failures are retried
    /// until the grace period of the shutdown has expired.
    pub(super) async fn finish(&self, grace_expired: &CancellationToken) {
        let mut backoff = Backoff::default();
        while let Err(error) = self.release_all().await
            && error.is_transient()
            && !grace_expired.is_cancelled()
        {
            grace_expired.run_until_cancelled(backoff.wait()).await;
        }
    }

    /// Releases the jobs of each unanswered claim. A claim is forgotten once its jobs were found, or after
    /// `LATE_COMMIT_WINDOW`.
    async fn release_all(&self) -> Result<()> {
        let unanswered = self.unanswered().clone();
        for claim in unanswered {
            let is_last_look = claim.failed_at.elapsed() > LATE_COMMIT_WINDOW;
            if self.release(&claim).await? > 0 || is_last_look {
                self.unanswered().retain(|other| *other != claim);
            }
        }
        Ok(())
    }

    /// Releases the jobs that the claim still holds, and returns their number.
    async fn release(&self, unanswered: &UnansweredClaim) -> Result<usize> {
        let UnansweredClaim { queue, token, .. } = unanswered;
        let found = self
            .engine
            .find_claims(queue.clone(), self.worker.clone(), *token)
            .await?;

        let release = |(id, crash): (i64, Option<Crash>)| {
            let claim = self.claim(id, *token);
            // A release overwrites the job's stored crash, so pass the stored one again, unless the job may be a
            // suspect.
            let crash = unanswered.admits_suspect.then_some(Crash::Worker).or(crash);
            self.engine
                .end_claim(queue.clone(), claim, ClaimEnd::Release, crash)
        };
        let jobs = try_join_all(found.into_iter().map(release)).await?.len();

        if jobs > 0 {
            tracing::warn!(
                queue = queue.as_str(),
                jobs,
                "the answer to a claim was lost; its jobs were released without using an attempt"
            );
        }
        Ok(jobs)
    }

    fn unanswered(&self) -> MutexGuard<'_, Vec<UnansweredClaim>> {
        self.unanswered.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
