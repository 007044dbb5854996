//! The options of a job that [`CheckedJob`] has no field for. Engines store them as JSON in one column, `options`.
//!
//! An *engine* stores jobs, for example in SQLite or PostgreSQL. A `CheckedJob` is a validated new job with the basic
//! options, which every engine supports. A *schedule* enqueues a job at recurring times, and stores that job's options.
//!
//! To add an option, add a field to [`JobExtras`] and a method to [`NewJob`]. It is then stored wherever a job is,
//! without a change of the schema. Only an option that the query for ready jobs searches by needs a column too.
//!
//! Queues have a column `options` for their settings in the same way. The last two functions write and read it.

use std::{collections::BTreeSet, ops::Deref};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::options::positive;
use crate::{CheckedJob, Error, Name, NewJob, Outcome, QueueOptions, QueueSettings, Result};

/// A job's options in the column `options`. Unknown ones are ignored, because a newer version may have written them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobExtras {
    /// The customer whose jobs share a concurrency limit in the queue (CQ-16).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The most jobs of the tenant that may run together with this one, which counts too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_limit: Option<i64>,
    /// True if saving a step of the job resets its count of attempts (CP-11). A *step* is a named part of a job whose
    /// result is saved, so that later attempts skip it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub attempts_per_step: bool,
    /// The key by which the queue answers a repeated enqueue with the original job (CJ-32).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The seconds for which that key outlives the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_ttl_s: Option<i64>,
    /// In a schedule: only the latest of its missed due times gets a job (CD-05).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub latest_only: bool,
    /// In a schedule: the apps whose code declares it (CD-06). Writing the schedule in any other way clears this set.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub declared_by: BTreeSet<String>,
}

impl JobExtras {
    /// Returns the options for a schedule's jobs: all except those that describe the schedule itself.
    #[must_use]
    pub fn of_job(&self) -> Self {
        Self {
            latest_only: false,
            declared_by: BTreeSet::new(),
            ..self.clone()
        }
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

    /// Fails if any option is set. This keeps an engine without the column from silently dropping options.
    pub(crate) fn ensure_none(&self) -> Result<()> {
        self.to_json().map_or(Ok(()), |json| {
            let reason = format!("this engine cannot store the options {json}");
            Err(Error::database(reason, Outcome::Aborted))
        })
    }

    /// Validates the tenant's name and limit.
    pub(crate) fn check(&self) -> Result<()> {
        self.tenant.as_deref().map_or(Ok(()), Name::check_key)?;
        self.tenant_limit
            .map_or(Ok(()), |limit| positive("tenant_limit", limit))
    }
}

/// A checked job with all of its options.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FullJob {
    /// The options that have fields.
    pub job: CheckedJob,
    /// The options in the column `options`.
    pub extras: JobExtras,
}

impl FullJob {
    /// Combines both parts.
    pub fn new(job: CheckedJob, extras: JobExtras) -> Self {
        Self { job, extras }
    }

    /// Validates new jobs for a queue with these options. Unlike [`CheckedJob::batch`], it accepts jobs with extras.
    pub fn batch(
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
        queue: QueueOptions,
    ) -> Result<Vec<Self>> {
        let jobs = jobs.into_iter().map(|job| job.into().check(queue));
        // A job without a trace context of its own continues the caller's trace.
        #[cfg(feature = "opentelemetry")]
        let jobs = {
            let current = super::telemetry::current();
            let traced = move |mut full: Self| {
                full.job.trace_context = full.job.trace_context.or_else(|| current.clone());
                full
            };
            jobs.map(move |job| job.map(&traced))
        };
        jobs.collect()
    }

    /// Wraps jobs that have no further options.
    pub fn plain(jobs: Vec<CheckedJob>) -> Vec<Self> {
        jobs.into_iter()
            .map(|job| Self::new(job, JobExtras::default()))
            .collect()
    }

    /// Returns the job, or an error if that would drop options.
    pub(crate) fn into_plain(self) -> Result<CheckedJob> {
        self.extras.ensure_none().map(|()| self.job)
    }
}

impl Deref for FullJob {
    type Target = CheckedJob;

    fn deref(&self) -> &CheckedJob {
        &self.job
    }
}

/// The settings of a queue that have columns of their own on PostgreSQL.
const SEARCHED_SETTINGS: [&str; 5] = ["paused", "concurrency", "rate", "fair", "isolate"];

/// Encodes a queue's column `options`: the settings that have no column of their own. `earlier` is the column's
/// previous text, whose unknown entries are kept, because a newer version may have written them.
pub fn settings_to_options(settings: &QueueSettings, earlier: Option<&str>) -> Option<String> {
    let mut options: Map<String, Value> = earlier
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default();
    if let Value::Object(known) = json!(settings) {
        options.extend(known);
    }
    options.retain(|name, value| !value.is_null() && !SEARCHED_SETTINGS.contains(&name.as_str()));
    (!options.is_empty()).then(|| Value::Object(options).to_string())
}

/// Decodes a queue's column `options`. The settings that it lacks have their defaults.
pub fn settings_from_options(options: Option<&str>) -> QueueSettings {
    options
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}
