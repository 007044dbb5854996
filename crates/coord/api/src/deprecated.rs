//! Older forms of the API. Each forwards to the form that replaces it (REL-01).
#![expect(deprecated, reason = "these items are built from each other")]

use crate::{
    Budget, CatchUp, CheckedSchedule, Effects, Job, NewJob, NextTime, Outbox, Payload, Queue, ReadFrom,
    Result, Start,
};

/// The options of one job.
#[deprecated(note = "use the methods of `NewJob`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EnqueueOptions {
    /// Seconds until the job can be claimed. Overrides [`run_at`](Self::run_at).
    pub delay: Option<i64>,
    /// The unix time from which the job can be claimed.
    pub run_at: Option<i64>,
    /// Jobs with a higher priority are claimed first. Default 0.
    pub priority: i64,
    /// Overrides the queue's number of attempts.
    pub max_attempts: Option<i64>,
    /// Seconds from the job's start until it expires.
    pub expires: Option<i64>,
}

/// Lets `enqueue_batch` and `schedule` take a payload with its options.
impl From<(Payload, EnqueueOptions)> for NewJob {
    fn from((payload, options): (Payload, EnqueueOptions)) -> Self {
        let start = options.delay.map(Start::After).or(options.run_at.map(Start::At));
        let mut job = Self::new(payload)
            .start(start.unwrap_or_default())
            .priority(options.priority);
        if let Some(attempts) = options.max_attempts {
            job = job.max_attempts(attempts);
        }
        if let Some(seconds) = options.expires {
            job = job.expires_after(seconds);
        }
        job
    }
}

impl Queue {
    /// Stores a job with options and returns its id.
    #[deprecated(note = "pass a `NewJob` to `enqueue`")]
    pub async fn enqueue_with(&self, payload: impl Into<Payload>, options: EnqueueOptions) -> Result<i64> {
        self.enqueue((payload.into(), options)).await
    }

    /// Stores a job with options in a transaction and returns its id.
    #[deprecated(note = "pass a `NewJob` to `enqueue_in`")]
    pub async fn enqueue_in_with(
        &self,
        effects: &mut Effects<'_>,
        payload: impl Into<Payload>,
        options: EnqueueOptions,
    ) -> Result<i64> {
        self.enqueue_in(effects, (payload.into(), options)).await
    }
}

impl Outbox {
    /// Stores a delivery with options and returns its id.
    #[deprecated(note = "pass a `NewJob` to `enqueue`")]
    pub async fn enqueue_with(&self, payload: impl Into<Payload>, options: EnqueueOptions) -> Result<i64> {
        self.enqueue((payload.into(), options)).await
    }

    /// Stores a delivery with options in a transaction and returns its id.
    #[deprecated(note = "pass a `NewJob` to `enqueue_in`")]
    pub async fn enqueue_in_with(
        &self,
        effects: &mut Effects<'_>,
        payload: impl Into<Payload>,
        options: EnqueueOptions,
    ) -> Result<i64> {
        self.enqueue_in(effects, (payload.into(), options)).await
    }
}

impl Effects<'_> {
    /// Stores a job with options and returns its id.
    #[deprecated(note = "pass a `NewJob` to `enqueue`")]
    pub async fn enqueue_with(
        &mut self,
        queue: &str,
        payload: impl Into<Payload>,
        options: EnqueueOptions,
    ) -> Result<i64> {
        self.enqueue(queue, (payload.into(), options)).await
    }
}

// The rest serves authors of engines, and is hidden from the documentation.

#[doc(hidden)]
#[deprecated(note = "renamed to `ReadFrom`")]
pub type Cursor = ReadFrom;

#[doc(hidden)]
#[deprecated(note = "renamed to `CheckedSchedule`")]
pub type NewSchedule = CheckedSchedule;

#[doc(hidden)]
#[deprecated(note = "renamed to `MAX_REPLAYED`")]
pub const MOST_REPLAYED: i64 = crate::MAX_REPLAYED;

#[doc(hidden)]
#[deprecated(note = "renamed to `MAX_EXPIRED_PER_CLAIM`")]
pub const MOST_SETTLED: usize = crate::MAX_EXPIRED_PER_CLAIM;

#[doc(hidden)]
#[deprecated(note = "renamed to `claim_sort_key`")]
pub fn claim_order(job: &Job) -> (std::cmp::Reverse<i64>, i64, i64) {
    crate::claim_sort_key(job)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `clamp_limit`")]
pub fn extent(n: i64) -> usize {
    crate::clamp_limit(n)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `is_claim_expired`")]
pub fn has_lapsed(job: &Job, now: i64) -> bool {
    crate::is_claim_expired(job, now)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `last_attempt_error`")]
pub fn spent_error(given: Option<String>, before: Option<String>) -> String {
    crate::last_attempt_error(given, before)
}

#[doc(hidden)]
#[deprecated(note = "use `death_reason`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    Live,
    Dead(&'static str),
}

#[doc(hidden)]
#[deprecated(note = "use `death_reason`")]
pub fn settles(job: &Job, now: i64, sweep: bool) -> Settlement {
    crate::death_reason(job, now, sweep).map_or(Settlement::Live, Settlement::Dead)
}

#[doc(hidden)]
#[deprecated(note = "use `Budget::new(MAX_FIRED)` with `CheckedSchedule::fire`")]
#[derive(Debug)]
pub struct FiringRoom(Budget);

impl Default for FiringRoom {
    fn default() -> Self {
        Self(Budget::new(Self::JOBS))
    }
}

impl FiringRoom {
    pub const JOBS: usize = crate::MAX_FIRED;
    pub const BYTES: usize = Budget::BYTES;

    pub fn is_left(&self) -> bool {
        self.0.is_left()
    }

    pub fn take(&mut self, schedule: &CheckedSchedule, fires: &CatchUp) {
        let (jobs, bytes) = (fires.fire.len(), schedule.job.payload.as_bytes().len());
        self.0.spend(jobs, jobs.saturating_mul(bytes));
    }
}

impl NextTime {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `new`")]
    pub fn seen(at: i64, now: i64) -> Self {
        Self::new(at, now)
    }
}
