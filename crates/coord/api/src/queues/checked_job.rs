//! A validated job, as engines store it (CQ-01).

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{declared::ExplicitOptions, idempotency::DEFAULT_TTL_S};
use crate::{JobKeys, NewJob, Payload, QueueOptions, Result, Start};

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
    /// The options that have no column of their own.
    pub extras: JobExtras,
    /// The options that override a declared one even with their default value.
    pub explicit: ExplicitOptions,
}

impl CheckedJob {
    /// Validates a job for a queue with these options.
    pub fn new(job: impl Into<NewJob>, queue: QueueOptions) -> Result<Self> {
        job.into().check(queue)
    }

    /// Validates several jobs for a queue with these options. With the `opentelemetry` feature, jobs without a
    /// trace context get the current one.
    pub fn batch(
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
        queue: QueueOptions,
    ) -> Result<Vec<Self>> {
        let jobs = jobs.into_iter().map(|job| job.into().check(queue));
        #[cfg(feature = "opentelemetry")]
        let jobs = {
            let current = super::telemetry::current();
            let traced = move |mut job: Self| {
                job.trace_context = job.trace_context.or_else(|| current.clone());
                job
            };
            jobs.map(move |job| job.map(&traced))
        };
        jobs.collect()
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

/// The options of a job that engines store as JSON, in the column `options`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobExtras {
    /// The customer whose jobs share a concurrency limit across queues (CQ-16).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The most jobs of the tenant that may run together with this one, which counts too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_limit: Option<i64>,
    /// True if saving a step of the job resets its count of attempts (CP-11).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub attempts_per_step: bool,
    /// The key by which the queue answers a repeated enqueue with the original job (CJ-32).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The seconds for which that key outlives the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_ttl_s: Option<i64>,
}

impl JobExtras {
    /// The idempotency key, and the seconds for which it outlives the job.
    pub fn idempotency(&self) -> Option<(&str, i64)> {
        let key = self.idempotency_key.as_deref()?;
        Some((key, self.idempotency_ttl_s.unwrap_or(DEFAULT_TTL_S)))
    }

    /// Overrides these options with those that are set in `other`, and keeps the rest.
    pub fn merge(&mut self, other: &Self) {
        // Only the options that are set appear in the JSON.
        let mut merged = json!(self);
        if let Value::Object(added) = json!(other) {
            for (name, value) in added {
                merged[name] = value;
            }
        }

        *self = serde_json::from_value(merged).expect("each value comes from the field of its name");
    }

    /// The text of the column, or `None` if no option is set.
    pub fn to_json(&self) -> Option<String> {
        (*self != Self::default())
            .then(|| serde_json::to_string(self).expect("text and numbers can be encoded"))
    }

    /// Reads the column. Returns `None` if it is damaged.
    pub fn from_json(json: Option<&str>) -> Option<Self> {
        json.map_or(Some(Self::default()), |json| serde_json::from_str(json).ok())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
