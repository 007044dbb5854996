//! A job to enqueue, and its checked form, which engines store (CQ-01).

use std::time::Duration;

use super::{
    extras::{FullJob, JobExtras},
    options::{ceil_seconds, positive},
};
use crate::{JobKeys, Name, Payload, QueueOptions, Repeat, Result};

/// A job to enqueue: a payload and the job's own options.
///
/// Anything that converts into a [`Payload`] also converts into a job with the default options, so
/// `queue.enqueue("text")` works. Durations are rounded up to whole seconds. Any start and expiry is valid, because the
/// arithmetic saturates (CX-05).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewJob {
    payload: Payload,
    start: Start,
    priority: i64,
    max_attempts: Option<i64>,
    expires_after: Option<i64>,
    keys: JobKeys,
    trace_context: Option<String>,
    extras: JobExtras,
    /// Kept outside of `extras`, because it applies only if the job is given to a schedule.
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
        Self {
            payload: payload.into(),
            ..Self::default()
        }
    }

    /// Sets the earliest time at which the job can be claimed. Default [`Start::Now`].
    #[must_use]
    pub fn start(mut self, start: Start) -> Self {
        self.start = start;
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
        self.priority = priority;
        self
    }

    /// Sets the maximum number of attempts, overriding the queue's [`max_attempts`](QueueOptions::max_attempts).
    #[must_use]
    pub fn max_attempts(mut self, attempts: i64) -> Self {
        self.max_attempts = Some(attempts);
        self
    }

    /// Makes the job expire this long after its start time. An expired job cannot be claimed. By default, a job
    /// never expires.
    #[must_use]
    pub fn expires_in(mut self, lifetime: Duration) -> Self {
        self.expires_after = Some(ceil_seconds(lifetime));
        self
    }

    /// Sets the job's trace context, a W3C Trace Context `traceparent` that the worker can read from
    /// [`Job::trace_context`](crate::Job::trace_context). With the `opentelemetry` feature, it defaults to the
    /// current span, which becomes the parent of the handler's span.
    #[must_use]
    pub fn trace_context(mut self, traceparent: impl Into<String>) -> Self {
        self.trace_context = Some(traceparent.into());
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
        self.keys.unique_key = Some(key.into());
        self.keys.on_repeat = repeat;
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
        self.extras.idempotency_key = Some(key.into());
        self
    }

    /// Sets how long the [idempotency key](Self::idempotency_key) is remembered after the job
    /// is done (CJ-33). It must be positive. The default is one day.
    #[must_use]
    pub fn keep_idempotency_key(mut self, ttl: Duration) -> Self {
        self.extras.idempotency_ttl_s = Some(ceil_seconds(ttl));
        self
    }

    /// Allows at most `limit` jobs with this key to run concurrently in the queue, in order of start time.
    ///
    /// A failed job keeps its place until it is done or dead. Jobs that use the same key with a different limit are
    /// counted separately. To share a queue among customers, use [`tenant`](Self::tenant).
    #[must_use]
    pub fn serial(mut self, key: impl Into<String>, limit: i64) -> Self {
        self.keys.serial_key = Some(key.into());
        self.keys.serial_limit = limit;
        self
    }

    /// Runs the job only while at most `limit` jobs of this tenant run in the queue, itself included (CQ-16). A tenant's jobs start
    /// in order of start time, and in a [fair](crate::SettingsChange::fair) queue the tenants take turns.
    ///
    /// A job that sleeps, waits or backs off holds no place. To change a tenant's limit, give its new jobs another one. A job can
    /// have a serial key too.
    ///
    /// A *tenant* is a customer whose jobs share this limit, and a *place* is one unit of the limit.
    #[must_use]
    pub fn tenant(mut self, tenant: impl Into<String>, limit: i64) -> Self {
        self.extras.tenant = Some(tenant.into());
        self.extras.tenant_limit = Some(limit);
        self
    }

    /// Counts the attempts for each [step](crate::Attempt::step) instead of the whole job (CP-11). Saving a step resets
    /// the count, and the current run becomes the first attempt of the next step.
    #[must_use]
    pub fn attempts_per_step(mut self) -> Self {
        self.extras.attempts_per_step = true;
        self
    }

    /// In a [schedule](crate::Store::schedule) that has missed several due times, enqueues the job only for the latest
    /// of them (CD-05). By default, up to 64 get a job. This has no effect outside of schedules.
    #[must_use]
    pub fn latest_only(mut self) -> Self {
        self.latest_only = true;
        self
    }

    /// Validates the job, and combines it with its queue's options.
    pub(crate) fn check(mut self, queue: QueueOptions) -> Result<FullJob> {
        let max_attempts = self.max_attempts.unwrap_or(queue.max_attempts);
        positive("max_attempts", max_attempts)?;
        self.keys.check()?;
        self.extras.check()?;
        self.extras.check_idempotency(&self.keys)?;
        if let Some(traceparent) = &self.trace_context {
            // The trace context only has to satisfy the rules for names. Its format is not checked.
            Name::new(traceparent)?;
        }

        let job = CheckedJob {
            payload: self.payload,
            priority: self.priority,
            start: self.start,
            expires_after: self.expires_after,
            options: QueueOptions {
                max_attempts,
                ..queue
            },
            boundary: None,
            keys: self.keys,
            trace_context: self.trace_context,
        };
        Ok(FullJob::new(job, self.extras))
    }
}

impl<P: Into<Payload>> From<P> for NewJob {
    fn from(payload: P) -> Self {
        Self::new(payload)
    }
}

/// A new job as an engine stores it: validated, and combined with its queue's options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedJob {
    /// The bytes for the worker.
    pub payload: Payload,
    /// Jobs with a higher priority are claimed first.
    pub priority: i64,
    /// The earliest time at which the job can be claimed.
    pub start: Start,
    /// Seconds from the start until the job expires.
    pub expires_after: Option<i64>,
    /// The queue's options; [`max_attempts`](QueueOptions::max_attempts) is the job's own.
    pub options: QueueOptions,
    /// If a schedule enqueues the job: the due time for which it does so, in unix seconds (CD-03).
    pub boundary: Option<i64>,
    /// The job's keys (CJ-12).
    pub keys: JobKeys,
    /// The job's trace context (CJ-16).
    pub trace_context: Option<String>,
}

impl CheckedJob {
    /// Validates a job for a queue with these options. Returns
    /// [`Error::InvalidOption`](crate::Error::InvalidOption) if its attempts or its limit are not positive. It also fails for a
    /// tenant, an idempotency key or attempts per step, which this type cannot hold.
    pub fn new(job: impl Into<NewJob>, queue: QueueOptions) -> Result<Self> {
        job.into().check(queue)?.into_plain()
    }

    /// Validates several jobs for a queue with these options. With the `opentelemetry` feature, jobs without a
    /// trace context get the current one.
    pub fn batch(
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
        queue: QueueOptions,
    ) -> Result<Vec<Self>> {
        let jobs = FullJob::batch(jobs, queue)?;
        jobs.into_iter().map(FullJob::into_plain).collect()
    }

    /// The unix time from which the job can be claimed, if it is enqueued `now`.
    pub fn run_at(&self, now: i64) -> i64 {
        match self.start {
            Start::Now => now,
            Start::After(delay) => now.saturating_add(delay),
            Start::At(time) => time,
        }
    }

    /// The unix time at which the job expires, if it is enqueued `now`.
    pub fn expires_at(&self, now: i64) -> Option<i64> {
        Some(self.run_at(now).saturating_add(self.expires_after?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    fn checked(job: NewJob) -> CheckedJob {
        CheckedJob::new(job, QueueOptions::default()).unwrap()
    }

    #[test]
    fn cx_05_a_job_without_attempts_is_refused() {
        let refused = CheckedJob::new(NewJob::new("x").max_attempts(0), QueueOptions::default());
        assert!(matches!(
            refused,
            Err(Error::InvalidOption {
                option: "max_attempts",
                ..
            })
        ));
    }

    #[test]
    fn cq_01_the_expiry_counts_from_the_start() {
        let after = checked(
            NewJob::new("x")
                .start(Start::After(10))
                .expires_in(Duration::from_secs(3)),
        );
        assert_eq!((after.run_at(100), after.expires_at(100)), (110, Some(113)));
        let at = checked(NewJob::new("x").start(Start::At(5)));
        assert_eq!((at.run_at(100), at.expires_at(100)), (5, None));
        assert_eq!(checked(NewJob::from("x")).run_at(100), 100);
    }

    #[test]
    fn cx_05_times_saturate() {
        let far = checked(
            NewJob::new("x")
                .start(Start::After(i64::MAX))
                .expires_in(Duration::MAX),
        );
        assert_eq!((far.run_at(100), far.expires_at(100)), (i64::MAX, Some(i64::MAX)));
        let past = checked(NewJob::new("x").start(Start::After(i64::MIN)));
        assert_eq!(past.run_at(-100), i64::MIN);
    }
}
