//! A run's requests to the store about its own job. They outlast transient errors, and never deadlock with the
//! handler's own transaction.

use std::{pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};

use esker_db_api::{Backoff, Instant, Outcome, sleep};
use futures_util::future::{Either, select};

use super::Attempt;
use crate::{Error, JobExtras, QueueSettings, Result};

/// The timeout for a request to the store that may be blocked by the handler's own open transaction.
const OWN_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

const OWN_LOCK_ERROR: &str = "the job is locked by the transaction that has saved its step or acknowledged it; commit that before the job's next call";

impl Attempt {
    /// Awaits a request that writes the job's row. If the handler's own open transaction may have locked that row, the
    /// request times out instead of deadlocking (CP-02).
    pub(crate) async fn unless_locked<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.transaction.has_locked_job.load(Relaxed) && !self.transaction.acks_job.load(Relaxed) {
            return call.await;
        }

        match select(pin!(call), Box::pin(sleep(OWN_LOCK_TIMEOUT))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(Error::database(OWN_LOCK_ERROR, Outcome::Unknown)),
        }
    }

    /// Repeats a request to the store after transient errors, for at most the job's visibility timeout (CP-13). If the
    /// claim is lost earlier, the worker drops the handler.
    pub(crate) async fn retrying<T, F>(&self, call: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let began = Instant::now();
        let limit = Duration::from_secs(self.options.visibility_timeout_s.unsigned_abs());
        let mut backoff = Backoff::default();

        loop {
            let answer = call();
            // The extra `Ok` separates two errors. `?` returns the timeout of `unless_locked`, which a retry would meet
            // again. The `match` sees the request's own result.
            let error = match self.unless_locked(async { Ok(answer.await) }).await? {
                Err(error) if error.is_transient() && began.elapsed() < limit => error,
                result => return result,
            };

            self.replay().has_repeated_request = true;
            tracing::warn!(
                queue = %self.queue,
                job = self.id,
                error = error.report(),
                "could not read or save the state of a job; retrying"
            );
            backoff.wait().await;
        }
    }

    /// Returns the current settings of the job's queue. Its dispatcher usually knows them.
    pub(in crate::worker) async fn queue_settings(&self) -> Result<QueueSettings> {
        if let Some(settings) = self
            .served_queue
            .as_ref()
            .and_then(|queue| queue.current_settings())
        {
            return Ok(settings);
        }

        let controls = Box::pin(self.retrying(|| self.handle.engine.controls())).await?;
        Ok(controls.of_queue(self.queue.as_str()))
    }

    /// Returns the job's current count of attempts. `self.attempts` is the count when the job was claimed. A step that
    /// this run has saved may have reset it, so the count is then read from the store (CP-11).
    pub(crate) async fn counted_attempts(&self) -> i64 {
        if self.attempts == 1 || !self.replay().has_progressed {
            return self.attempts;
        }

        let read = || self.handle.engine.get_job(self.handle.queue(), self.id);
        let stored = Box::pin(self.retrying(read)).await;
        stored.ok().flatten().map_or(self.attempts, |job| job.attempts)
    }

    /// Makes each step that is saved from now on reset the job's count of attempts (CP-11).
    pub(crate) async fn count_attempts_per_step(&self) -> Result<()> {
        let handle = &self.handle;
        let options = JobExtras {
            attempts_per_step: true,
            ..JobExtras::default()
        };
        let write = || {
            handle
                .engine
                .add_options(handle.queue(), handle.claim.clone(), options.clone())
        };
        Box::pin(self.retrying(write)).await
    }

    /// After the claim has ended, returns whether the cause may be an acknowledgement by the handler's transaction or
    /// by another program, rather than a cancellation or an expiry.
    pub(in crate::worker) async fn may_be_acknowledged(&self) -> Result<bool> {
        if !self.transaction.stays_cancellable.load(Relaxed) {
            return Ok(self.transaction.acks_job.load(Relaxed));
        }

        let engine = &self.handle.engine;
        // Acknowledging and cancelling both delete the job. A job whose claim has expired is still stored, even if it
        // has become dead.
        let is_gone = engine.get_job(self.handle.queue(), self.id).await?.is_none();
        Ok(is_gone && !engine.was_cancelled(self.handle.claim.clone()).await?)
    }
}
