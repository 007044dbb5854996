//! A job to enqueue (CQ-01).

use std::time::Duration;

use super::{job_options::JobOptions, options::ceil_seconds};
use crate::{CheckedJob, Payload, QueueOptions, Repeat, Result};

/// A job to enqueue: a payload and the job's own options.
///
/// Anything that converts into a [`Payload`] also converts into a job with the default options, so
/// `queue.enqueue("text")` works. Durations are rounded up to whole seconds. Any start and expiry is valid, because the
/// arithmetic saturates (CX-05).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewJob {
    payload: Payload,
    options: JobOptions,
    /// Applies only if the job is given to a schedule.
    pub(crate) latest_only: bool,
}

/// The earliest time at which a job can be claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Start {
    /// Immediately.
    #[default]
    Now,
    /// This many seconds after the job is enqueued.
    After(i64),
    /// At this unix time, in seconds.
    At(i64),
}

impl NewJob {
    /// Creates a job with the default options.
    pub fn new(payload: impl Into<Payload>) -> Self {
        Self::with_options(payload.into(), JobOptions::default())
    }

    pub(super) fn with_options(payload: Payload, options: JobOptions) -> Self {
        Self {
            payload,
            options,
            latest_only: false,
        }
    }

    /// Sets the earliest time at which the job can be claimed. Default [`Start::Now`].
    #[must_use]
    pub fn start(mut self, start: Start) -> Self {
        self.options.set_start(start);
        self
    }

    /// Lets the job start this long after its enqueue.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.start(Start::After(ceil_seconds(delay)))
    }

    /// Sets the priority. Jobs with a higher priority are claimed first. Default 0.
    ///
    /// Use only a handful of distinct priorities, because a claim searches every priority that has waiting jobs
    /// (CQ-08).
    #[must_use]
    pub fn priority(mut self, priority: i64) -> Self {
        self.options.priority = Some(priority);
        self
    }

    /// Sets the maximum number of attempts, overriding the queue's [`max_attempts`](QueueOptions::max_attempts).
    #[must_use]
    pub fn max_attempts(mut self, attempts: i64) -> Self {
        self.options.max_attempts = Some(attempts);
        self
    }

    /// Makes the job expire this long after its start time. An expired job cannot be claimed. By default, a job
    /// never expires.
    #[must_use]
    pub fn expires_in(mut self, lifetime: Duration) -> Self {
        self.options.expires_after = Some(ceil_seconds(lifetime));
        self
    }

    /// Sets the job's trace context, a W3C Trace Context `traceparent` that the worker can read from
    /// [`Job::trace_context`](crate::Job::trace_context). With the `opentelemetry` feature, it defaults to the
    /// current span, which becomes the parent of the handler's span.
    #[must_use]
    pub fn trace_context(mut self, traceparent: impl Into<String>) -> Self {
        self.options.trace_context = Some(traceparent.into());
        self
    }

    /// Gives the job a key that is unique within its queue. `repeat` decides what happens if the key is already
    /// taken.
    ///
    /// The key is freed when a worker claims the job or, with [`Repeat::SkipUntilDone`], when the job is done or
    /// dead. Enqueuing returns the id of whichever job holds the key. A key has at most 2,048 bytes.
    ///
    /// ```
    /// # use esker_coord_api::{NewJob, Repeat, Start};
    /// // Rebuilds the index once, five seconds after the last change.
    /// let job = NewJob::new("rebuild").start(Start::After(5)).unique("index", Repeat::Postpone);
    /// ```
    #[must_use]
    pub fn unique(mut self, key: impl Into<String>, repeat: Repeat) -> Self {
        self.options.unique_key = Some(key.into());
        self.options.on_repeat = Some(repeat);
        self
    }

    /// Gives the job an idempotency key, so that a repeated request does not run it again (CJ-32).
    ///
    /// While the queue remembers the key, enqueuing with it stores nothing and returns the first job's id.
    /// The queue remembers it while that job is pending, running or dead, and for
    /// [a day](Self::keep_idempotency_key) after that. A key has at most 2,048 bytes. It is refused in a
    /// schedule, for a child job, and together with a [unique key](Self::unique).
    ///
    /// ```
    /// # use esker_coord_api::NewJob;
    /// let job = NewJob::new("receipt").idempotency_key("order 7");
    /// ```
    #[must_use]
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.options.idempotency_key = Some(key.into());
        self
    }

    /// Sets how long the [idempotency key](Self::idempotency_key) is remembered after the job
    /// is done (CJ-33). It must be positive. The default is one day.
    #[must_use]
    pub fn keep_idempotency_key(mut self, ttl: Duration) -> Self {
        self.options.idempotency_ttl_s = Some(ceil_seconds(ttl));
        self
    }

    /// Allows at most `limit` jobs with this key to run concurrently across all queues, in order of start time.
    ///
    /// A failed job keeps its place until it is done or dead. Jobs that use the same key with a different limit are
    /// counted separately. To share a queue among customers, use [`tenant`](Self::tenant).
    #[must_use]
    pub fn serial(mut self, key: impl Into<String>, limit: i64) -> Self {
        self.options.serial_key = Some(key.into());
        self.options.serial_limit = Some(limit);
        self
    }

    /// Runs the job only while at most `limit` jobs of this tenant run across all queues, itself included (CQ-16). A tenant's jobs start
    /// in order of start time, and in a [fair](crate::SettingsChange::fair) queue the tenants take turns.
    ///
    /// A job that sleeps, waits or backs off holds no place. To change a tenant's limit, give its new jobs another one. A job can
    /// have a serial key too.
    ///
    /// A *tenant* is a customer whose jobs share this limit, and a *place* is one unit of the limit.
    #[must_use]
    pub fn tenant(mut self, tenant: impl Into<String>, limit: i64) -> Self {
        self.options.tenant = Some(tenant.into());
        self.options.tenant_limit = Some(limit);
        self
    }

    /// Counts the attempts for each step instead of the whole job (CP-11). Saving a step resets
    /// the count, and the current run becomes the first attempt of the next step.
    #[must_use]
    pub fn attempts_per_step(mut self) -> Self {
        self.options.attempts_per_step = Some(true);
        self
    }

    /// In a schedule that has missed several due times, enqueues the job only for the latest
    /// of them (CD-05). By default, up to 64 get a job. This has no effect outside of schedules.
    #[must_use]
    pub fn latest_only(mut self) -> Self {
        self.latest_only = true;
        self
    }

    /// Validates the job, and combines it with its queue's options.
    pub(crate) fn check(self, queue: QueueOptions) -> Result<CheckedJob> {
        self.options.check(self.payload, queue)
    }
}

impl<P: Into<Payload>> From<P> for NewJob {
    fn from(payload: P) -> Self {
        Self::new(payload)
    }
}
