//! Gives back the jobs of a claim whose answer was lost (CQ-03).
//!
//! Such a claim may have committed, and its jobs would then wait for their visibility timeout and lose an attempt.
//! Each call has its own token, so the worker can find exactly those jobs, and no other worker's. It releases
//! them, which needs no slot and also works during a stop.
//!
//! Finding nothing proves nothing, because the call may still be on its way. So the worker keeps looking for a while.
//!
//! A silent connection may take longer to fail than a claim lasts. So the worker renews the claims of an overdue call.
//!
//! A *claim* is a call to the store that gives a worker a temporary hold on some jobs, until their *visibility timeout*
//! passes. Its *answer* is the store's reply, which lists those jobs.

use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::{Backoff, internal::Instant, sleep};
use futures_util::future::{Either, select, try_join_all};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{
    Claim, LocalName, Name, Result,
    engine::full::FullEngine,
    log_targets,
    queues::claim_end::{ClaimEnd, Crash},
};

/// How long after its failure a call is still expected to commit. Jobs that it claims later wait for their timeout.
const LATE_COMMIT_WINDOW: Duration = Duration::from_mins(5);

/// The time after which a call is overdue, and the time between two looks at its claims.
const OVERDUE: Duration = Duration::from_secs(1);

/// A claim from one queue that has failed with an unknown outcome.
#[derive(Clone, PartialEq)]
pub(super) struct UnansweredClaim {
    pub(super) queue: Name,
    /// The random number that the call stores with each job that it claims.
    pub(super) token: i64,
    /// True if the claim may have taken a *suspect*: a job that may have crashed a worker, and must run alone. Its
    /// release must store that crash, so that the job stays a suspect (CJ-21).
    pub(super) admits_suspect: bool,
    pub(super) failed_at: Instant,
}

/// The unanswered claims of one worker.
pub(super) struct LostClaims {
    engine: Arc<dyn FullEngine>,
    worker: LocalName,
    unanswered: Mutex<Vec<UnansweredClaim>>,
    /// Signals a new entry in `unanswered`.
    added: Notify,
}

impl LostClaims {
    pub(super) fn new(engine: Arc<dyn FullEngine>, worker: LocalName) -> Self {
        Self {
            engine,
            worker,
            unanswered: Mutex::default(),
            added: Notify::new(),
        }
    }

    pub(super) fn add(&self, claim: UnansweredClaim) {
        self.unanswered().push(claim);
        self.added.notify_one();
    }

    /// Looks for the jobs of unanswered claims, with growing pauses. It never resolves.
    pub(super) async fn watch(&self) {
        loop {
            self.added.notified().await;

            let mut backoff = Backoff::default();
            while !self.unanswered().is_empty() {
                // An error is ignored, because the next round retries, and the claim loop logs that the database fails.
                let _repeated = self.release_all().await;

                // The pauses for an old claim may be longer than the visibility timeout of a new one.
                let pause = sleep(backoff.pause());
                if let Either::Left(_) = select(pin!(self.added.notified()), pin!(pause)).await {
                    backoff.reset();
                }
            }
        }
    }

    /// Renews the claims that a call has made while its answer is overdue. It never resolves.
    pub(super) async fn renew_while_overdue(&self, queues: impl Iterator<Item = &Name> + Clone, token: i64) {
        loop {
            sleep(OVERDUE).await;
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

    /// Looks for the last time, before the worker exits. It retries until the grace period has expired.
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
            let crash = unanswered.admits_suspect.then_some(Crash::Worker).or(crash);
            self.engine
                .end_claim(queue.clone(), claim, ClaimEnd::Release, crash)
        };
        let jobs = try_join_all(found.into_iter().map(release)).await?.len();

        if jobs > 0 {
            tracing::warn!(
                target: log_targets::CLAIM_LOOP,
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
