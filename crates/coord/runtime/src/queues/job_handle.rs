//! The handle of a claimed job, which renews and ends its claim (CQ-03).

use std::{sync::Arc, time::Duration};

use esker_db_api::Instant;
use serde::de::DeserializeOwned;

use crate::{
    Claim, ClaimEnd, Claimed, Effects, Engine, Job, LocalName, Name, Result, backoff, ceil_seconds, positive,
};

/// A claimed job.
///
/// Its methods take effect only while the claim is valid, that is, until the deadline passes or the job is
/// cancelled. After that, they change nothing and return `false` (CQ-03).
pub struct JobHandle {
    pub(crate) engine: Arc<dyn Engine>,
    job: Job,
    pub(crate) claim: Claim,
    /// When the claim was requested, by this process's clock.
    pub(crate) requested_at: Instant,
}

impl JobHandle {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        Claimed { job, token }: Claimed,
        worker: LocalName,
        requested_at: Instant,
    ) -> Self {
        Self {
            engine,
            claim: Claim {
                id: job.id,
                worker,
                token,
            },
            job,
            requested_at,
        }
    }

    /// The job, as it was right after the claim.
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Decodes the payload as JSON. A decoding error does not end the claim, so call [`fail`](Self::fail) in that
    /// case (CQ-10).
    pub fn payload_as<T: DeserializeOwned>(&self) -> Result<T> {
        self.job.payload_as()
    }

    /// Acknowledges the job as done, which deletes it.
    pub async fn ack(&self) -> Result<bool> {
        let acked = self.engine.ack(self.queue(), vec![self.claim.clone()]).await?;
        Ok(acked.first() == Some(&true))
    }

    /// Acknowledges the job inside a transaction (CJ-01). The job is done only if the transaction commits.
    ///
    /// Returns `false` if the claim is no longer valid. Roll the transaction back in that case, because another
    /// worker may run the job again.
    pub async fn ack_in(&self, effects: &mut Effects<'_>) -> Result<bool> {
        let acked = effects
            .engine()
            .ack(self.queue(), vec![self.claim.clone()])
            .await?;
        Ok(acked.first() == Some(&true))
    }

    /// Returns the claim token, which lets another program or a stored procedure acknowledge the job: pass it with
    /// the job's id to `ack_job` in SQL (CJ-04). Each claim of the job has a different token.
    pub fn token(&self) -> i64 {
        self.claim.token
    }

    /// Reports a failure, and retries the job after `delay` seconds or after the default back-off (CQ-04). If no
    /// attempts are left, the job becomes dead.
    ///
    /// The error is stored with the job. For an [`Error`](crate::Error), pass its [`report`](crate::Error::report),
    /// which includes the cause.
    pub async fn retry(&self, error: Option<&str>, delay: Option<i64>) -> Result<bool> {
        let delay = delay.unwrap_or_else(|| backoff(self.job.attempts, self.job.options.backoff_base_s));
        let error = error.map(str::to_owned);
        self.end(ClaimEnd::Retry { error, delay }).await
    }

    /// Like [`retry`](Self::retry), with a delay that is rounded up to whole seconds.
    pub async fn retry_in(&self, error: Option<&str>, delay: Duration) -> Result<bool> {
        self.retry(error, Some(ceil_seconds(delay))).await
    }

    /// Reports a permanent failure, which makes the job dead. For an [`Error`](crate::Error), pass its
    /// [`report`](crate::Error::report), which includes the cause.
    pub async fn fail(&self, error: Option<&str>) -> Result<bool> {
        self.end(ClaimEnd::Fail(error.map(str::to_owned))).await
    }

    /// Releases the job back to the queue. It becomes pending again, and the attempt does not count.
    pub async fn release(&self) -> Result<bool> {
        self.end(ClaimEnd::Release).await
    }

    /// Puts the job off for `delay` seconds, at least one. The attempt does not count (CQ-15).
    pub async fn snooze(&self, delay: i64) -> Result<bool> {
        self.end(ClaimEnd::Snooze(delay.max(1))).await
    }

    /// Like [`snooze`](Self::snooze), with a delay that is rounded up to whole seconds.
    pub async fn snooze_for(&self, delay: Duration) -> Result<bool> {
        self.snooze(ceil_seconds(delay)).await
    }

    /// Moves the deadline to `extend` seconds from now. `extend` must be positive.
    pub async fn heartbeat(&self, extend: i64) -> Result<bool> {
        positive("extend", extend)?;
        self.engine
            .heartbeat(self.queue(), self.claim.clone(), extend)
            .await
    }

    /// Like [`heartbeat`](Self::heartbeat), with a duration that is rounded up to whole seconds.
    pub async fn heartbeat_for(&self, extend: Duration) -> Result<bool> {
        self.heartbeat(ceil_seconds(extend)).await
    }

    async fn end(&self, end: ClaimEnd) -> Result<bool> {
        let ending = self
            .engine
            .end_claim(self.queue(), self.claim.clone(), end.with_short_error(), None);
        Ok(ending.await?.is_some())
    }

    pub(crate) fn queue(&self) -> Name {
        self.job.queue.clone()
    }
}
