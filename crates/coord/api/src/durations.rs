//! Forms with a [`Duration`] of the calls that take seconds (CJ-43).

use std::{fmt::Display, time::Duration};

use serde::de::DeserializeOwned;

use crate::{
    Attempt, JobError, JobHandle, Joined, NewJob, QueueOptions, Result, SettingsChange, Start,
    queues::options::ceil_seconds,
};

/// Durations are rounded up to whole seconds.
impl NewJob {
    /// Lets the job start this long after its enqueue, like [`Start::After`].
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.start(Start::After(ceil_seconds(delay)))
    }

    /// Makes the job expire this long after its start time, like [`expires_after`](Self::expires_after).
    #[must_use]
    pub fn expires_in(self, lifetime: Duration) -> Self {
        self.expires_after(ceil_seconds(lifetime))
    }

    /// Sets how long the idempotency key outlives the job, like [`idempotency_ttl`](Self::idempotency_ttl).
    #[must_use]
    pub fn keep_idempotency_key(self, ttl: Duration) -> Self {
        self.idempotency_ttl(ceil_seconds(ttl))
    }
}

/// Durations are rounded up to whole seconds.
impl QueueOptions {
    /// Sets [`visibility_timeout_s`](Self::visibility_timeout_s).
    #[must_use]
    pub fn visibility_timeout(mut self, timeout: Duration) -> Self {
        self.visibility_timeout_s = ceil_seconds(timeout);
        self
    }

    /// Sets [`backoff_base_s`](Self::backoff_base_s).
    #[must_use]
    pub fn backoff_base(mut self, delay: Duration) -> Self {
        self.backoff_base_s = ceil_seconds(delay);
        self
    }

    /// Sets [`dead_letter_retention_s`](Self::dead_letter_retention_s).
    #[must_use]
    pub fn dead_letter_retention(mut self, retention: Duration) -> Self {
        self.dead_letter_retention_s = Some(ceil_seconds(retention));
        self
    }
}

/// Durations are rounded up to whole seconds.
impl SettingsChange {
    /// Lets at most `jobs` be claimed in any such period, like [`rate`](Self::rate).
    #[must_use]
    pub fn rate_per(self, jobs: i64, period: Duration) -> Self {
        self.rate(jobs, ceil_seconds(period))
    }

    /// Keeps done jobs for this long, like [`keep_done_for`](Self::keep_done_for).
    #[must_use]
    pub fn keep_done(self, retention: Duration) -> Self {
        self.keep_done_for(ceil_seconds(retention))
    }

    /// Keeps dead jobs for this long, like [`keep_dead_for`](Self::keep_dead_for).
    #[must_use]
    pub fn keep_dead(self, retention: Duration) -> Self {
        self.keep_dead_for(ceil_seconds(retention))
    }

    /// Keeps the journal's changes for this long, like [`keep_journal_for`](Self::keep_journal_for).
    #[must_use]
    pub fn keep_journal(self, retention: Duration) -> Self {
        self.keep_journal_for(ceil_seconds(retention))
    }
}

/// Durations are rounded up to whole seconds.
impl JobError {
    /// Retries the job after this delay, like [`retry_after`](Self::retry_after).
    pub fn retry_in(error: impl Display, delay: Duration) -> Self {
        Self::retry_after(error, ceil_seconds(delay))
    }

    /// Runs the job again after this delay, like [`snooze`](Self::snooze).
    pub fn snooze_for(delay: Duration) -> Self {
        Self::snooze(ceil_seconds(delay))
    }
}

/// Durations are rounded up to whole seconds.
impl JobHandle {
    /// Reports a failure, and retries the job after this delay, like [`retry`](Self::retry).
    pub async fn retry_in(&self, error: Option<&str>, delay: Duration) -> Result<bool> {
        self.retry(error, Some(ceil_seconds(delay))).await
    }

    /// Puts the job off for this long, like [`snooze`](Self::snooze).
    pub async fn snooze_for(&self, delay: Duration) -> Result<bool> {
        self.snooze(ceil_seconds(delay)).await
    }

    /// Moves the claim's deadline to this long from now, like [`heartbeat`](Self::heartbeat).
    pub async fn heartbeat_for(&self, extend: Duration) -> Result<bool> {
        self.heartbeat(ceil_seconds(extend)).await
    }
}

/// Durations are rounded up to whole seconds.
impl Attempt {
    /// Suspends the job for this long, like [`sleep`](Self::sleep).
    pub async fn sleep_for(&self, name: &str, duration: Duration) -> Result<(), JobError> {
        self.sleep(name, ceil_seconds(duration)).await
    }

    /// Returns the value of a signal, or `None` at the timeout, like [`wait`](Self::wait).
    pub async fn wait_timeout<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, JobError> {
        self.wait(name, ceil_seconds(timeout)).await
    }

    /// Returns the next value that was sent, or `None` at the timeout, like [`receive`](Self::receive).
    pub async fn receive_timeout<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, JobError> {
        self.receive(name, ceil_seconds(timeout)).await
    }

    /// Returns how the children have ended, or `None` at the timeout, like [`join_within`](Self::join_within).
    pub async fn join_timeout(&self, name: &str, timeout: Duration) -> Result<Option<Joined>, JobError> {
        self.join_within(name, ceil_seconds(timeout)).await
    }
}
