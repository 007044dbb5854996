//! The journal of a queue: a stream with each change of its jobs (CJ-15).

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A change to a job, as recorded in its queue's journal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobChange {
    /// The job's id.
    pub job: i64,
    /// The job's state after this change.
    pub state: ChangedTo,
    /// The number of claims so far.
    pub attempts: i64,
    /// The worker that has claimed the job.
    #[serde(default)]
    pub worker: Option<String>,
    /// The job's last error.
    #[serde(default)]
    pub error: Option<String>,
    /// The value that the handler has reported, if this is a report.
    #[serde(default)]
    pub report: Option<Value>,
}

/// The state of a job after a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangedTo {
    /// The job was enqueued, or is waiting for a retry.
    Pending,
    /// A worker has claimed the job, or has reported a value for it.
    Processing,
    /// The job's worker has acknowledged it.
    Done,
    /// The job was cancelled, or replaced by another job.
    Cancelled,
    /// The job failed permanently or expired.
    Dead,
}
