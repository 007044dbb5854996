//! Lists of a queue's jobs (CI-03).

use crate::{Job, JobState};

/// The states in which an [inspection](crate::QueueInspection) counts jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// Pending, and its start has come.
    Ready,
    /// Pending, with a later start: delayed, waiting for a retry, or asleep.
    Scheduled,
    /// Claimed.
    Running,
    /// Dead.
    Dead,
}

impl Phase {
    /// All of them.
    pub const ALL: &'static [Self] = &[Self::Ready, Self::Scheduled, Self::Running, Self::Dead];

    /// The phase of a job at a time.
    pub fn of(job: &Job, now: i64) -> Self {
        match job.state {
            JobState::Pending if job.run_at <= now => Self::Ready,
            JobState::Pending => Self::Scheduled,
            JobState::Processing => Self::Running,
            JobState::Dead => Self::Dead,
        }
    }

    /// Its name, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Scheduled => "scheduled",
            Self::Running => "running",
            Self::Dead => "dead",
        }
    }

    /// The phase with a [name](Self::as_str).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|phase| phase.as_str() == name)
    }
}

/// Selects a page of jobs for `Queue::jobs`. The default is the first 100 that are not dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPage {
    /// Only jobs in this phase. `None` is all but dead ones.
    pub phase: Option<Phase>,
    /// Only jobs with a greater id.
    pub after: i64,
    /// The most jobs. A page may be shorter if the payloads are large (CX-05), so only an empty page marks the end.
    pub limit: i64,
}

impl Default for JobPage {
    fn default() -> Self {
        Self {
            phase: None,
            after: 0,
            limit: 100,
        }
    }
}

impl JobPage {
    /// Selects only the jobs in a phase.
    #[must_use]
    pub fn phase(self, phase: impl Into<Option<Phase>>) -> Self {
        Self {
            phase: phase.into(),
            ..self
        }
    }

    /// Begins after the job with this id.
    #[must_use]
    pub fn after(self, after: i64) -> Self {
        Self { after, ..self }
    }

    /// Selects at most this many jobs.
    #[must_use]
    pub fn limit(self, limit: i64) -> Self {
        Self { limit, ..self }
    }
}

/// Selects a page of dead jobs (CI-02). The default is the first 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadPage {
    /// Only jobs with an id greater than this are returned. 0 starts at the beginning.
    pub after: i64,
    /// The maximum number of jobs to return. A zero or negative limit returns none. A page may be shorter if the
    /// payloads are large (CX-05), so only an empty page marks the end.
    pub limit: i64,
}

impl Default for DeadPage {
    fn default() -> Self {
        Self { after: 0, limit: 100 }
    }
}
