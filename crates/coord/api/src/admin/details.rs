//! What the dashboard and `esker queue show` know about one job (CI-06).

use serde::{Deserialize, Serialize};

use crate::{Crash, Job, JobExtras, JobList, Phase};

/// The job that has spawned another.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Parent {
    /// Its queue.
    pub queue: String,
    /// Its id.
    pub id: i64,
    /// The name of the parent's step that spawned the child.
    pub step: String,
}

/// What an engine knows about a job besides the fields of [`Job`]. Databases answer with it in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct JobFacts {
    /// The store's time.
    pub now: i64,
    /// The time at which the job finished.
    pub done_at: Option<i64>,
    /// The limit of its serial key.
    pub serial_limit: Option<i64>,
    /// Its other options.
    pub options: Option<JobExtras>,
    /// True if its changes of state are recorded in the queue's journal, a stream.
    pub in_journal: bool,
    /// The steps on which it sleeps, one in each line.
    pub sleeps_on: Option<String>,
    /// If the job waits for its serial key, some of the jobs that hold that key's places.
    pub serial_holders: Option<Vec<i64>>,
    /// If the job waits for its tenant's limit, some of the jobs that hold that tenant's places.
    pub tenant_holders: Option<Vec<i64>>,
    /// Its parent, if that is still stored.
    pub parent: Option<Parent>,
    /// The progress that its handler has reported last, as JSON (CJ-26).
    pub progress: Option<String>,
    /// Set for a live job whose previous attempt ended because its worker or process died, if that was recorded
    /// (CJ-21).
    pub crash: Option<Crash>,
}

impl JobFacts {
    /// Reads the answer of a database.
    pub fn from_json(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }
}

/// A live, dead or done job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobDetails {
    /// The job. A done one has the fields of a dead one, without `died_at`.
    pub job: Job,
    /// The rest.
    pub facts: JobFacts,
}

fn describe_limit(key: &str, limit: i64) -> String {
    format!("{key}, {limit} at a time")
}

impl JobDetails {
    /// Combines both parts.
    pub fn new(job: Job, facts: JobFacts) -> Self {
        Self { job, facts }
    }

    /// Describes the attempts that the job has used, such as `2 of 3 for each step`.
    pub fn describe_attempts(&self) -> String {
        let used = self.job.attempts;
        let allowed = self.job.options.max_attempts;
        match &self.facts.options {
            Some(options) if options.attempts_per_step => format!("{used} of {allowed} for each step"),
            _ => format!("{used} of {allowed}"),
        }
    }

    /// Describes the job's serial key and its limit, if it has one.
    pub fn describe_serial_key(&self) -> Option<String> {
        Some(describe_limit(
            self.job.serial_key.as_ref()?,
            self.facts.serial_limit?,
        ))
    }

    /// Describes the job's tenant and its limit, if it has one.
    pub fn describe_tenant(&self) -> Option<String> {
        let options = self.facts.options.as_ref()?;
        Some(describe_limit(options.tenant.as_ref()?, options.tenant_limit?))
    }

    /// The list that has the job.
    pub fn list(&self) -> JobList {
        match self.facts.done_at {
            Some(_) => JobList::Done,
            None => JobList::In(Phase::of(&self.job, self.facts.now)),
        }
    }

    /// True if the job is neither dead nor done.
    pub fn is_live(&self) -> bool {
        self.job.died_at.is_none() && self.facts.done_at.is_none()
    }

    /// True if the job sleeps on a step with this name.
    pub fn sleeps_on(&self, step: &str) -> bool {
        let names = self.facts.sleeps_on.as_deref().unwrap_or_default();
        self.list() == JobList::In(Phase::Scheduled) && names.split('\n').any(|name| name == step)
    }
}
