//! The record of what has happened in one run of a scenario.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use esker_coord_runtime::{Claim, Job, JobState};
use esker_db_api::Instant;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::{
    app::{Limit, Release, Work, projection::ProjectionEvent},
    clock::Pace,
    faults::Delivery,
    lock_guards::GuardEvent,
};

/// Workers count from 1.
pub(crate) type ProcessId = u32;

/// The process that enqueues, signals and cancels. It meets no faults.
pub(crate) const CLIENT: ProcessId = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimId {
    pub(crate) job: i64,
    pub(crate) token: i64,
}

impl From<&Claim> for ClaimId {
    fn from(claim: &Claim) -> Self {
        Self {
            job: claim.id,
            token: claim.token,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClaimOutcome {
    Acked,
    /// The job is retried or dead, with this error.
    Failed(String),
    /// The job is pending again, and the attempt does not count.
    GivenBack,
}

/// A failed attempt, or the death of a job without a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) job: i64,
    pub(crate) error: String,
    pub(crate) is_dead: bool,
    pub(crate) max_attempts: i64,
}

impl From<&Job> for Failure {
    fn from(job: &Job) -> Self {
        Self {
            job: job.id,
            error: job.last_error.clone().unwrap_or_default(),
            is_dead: job.state == JobState::Dead,
            max_attempts: job.options.max_attempts,
        }
    }
}

/// One call of a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RunId {
    pub(crate) job: i64,
    pub(crate) number: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    // What happens to a process.
    Started(Release),
    /// It is told to stop, with this grace period.
    Stopping(Duration),
    /// It has exited, with an error if its worker has failed or panicked.
    Exited(Option<String>),
    Crashed,
    Frozen,
    Thawed,
    /// It cannot reach the store for this time.
    CutOff(Duration),
    SlowCall(Duration),
    Call(&'static str, Delivery),

    // What the client does and sees.
    Enqueued(i64, Work),
    Cancelled(i64),
    /// The job is still live, long after the last fault.
    Stranded(i64),
    /// The schedule has not fired since the last fault.
    ScheduleStalled,
    /// The job lacks an option that its running workers declare.
    OptionsIgnored(i64),
    /// The old release's schedule stays without its workers if this is true, and is otherwise missing beside one.
    OldScheduleWrong(bool),
    /// The job is dead at the end or at its deletion, with this error.
    Dead(i64, String),

    // What the store does.
    Claimed {
        claim: ClaimId,
        timeout: Duration,
        /// The due time, if a schedule has enqueued the job.
        boundary: Option<i64>,
    },
    Renewed(ClaimId),
    ClaimEnded(ClaimId, ClaimOutcome),
    /// The answer to a call that has stored this failure has reached its worker.
    FailureHeard(Failure),
    /// A step has its result, or its final error.
    StepSaved(i64, String),
    /// A failed attempt that is retried, or a note.
    NoteSaved(i64, String),

    Projection(ProjectionEvent),

    // What the app does.
    /// Its worker has an error hook.
    HookAdded,
    HookCalled(Failure),
    RunBegan(RunId, Vec<Limit>),
    /// The handler is polled.
    RunActive(RunId),
    RunSucceeded(RunId),
    RunEnded(RunId),
    /// The handler has asked for a step, which may be saved.
    StepReached(RunId, &'static str),
    /// The work of a step begins.
    StepBegan(RunId, &'static str),
    LockAcquired(i64),
    /// The holder of this fence does guarded work.
    LockUsed(i64),
    /// What happens to the request for a lock guard with this number.
    Guard(usize, GuardEvent),
}

impl Event {
    /// Returns the job that the event is about.
    pub(crate) fn job(&self) -> Option<i64> {
        match self {
            Self::Enqueued(job, _)
            | Self::Cancelled(job)
            | Self::Stranded(job)
            | Self::OptionsIgnored(job)
            | Self::Dead(job, _)
            | Self::StepSaved(job, _)
            | Self::NoteSaved(job, _) => Some(*job),
            Self::Claimed { claim, .. } | Self::Renewed(claim) | Self::ClaimEnded(claim, _) => {
                Some(claim.job)
            }
            Self::FailureHeard(failure) | Self::HookCalled(failure) => Some(failure.job),
            Self::RunBegan(run, _)
            | Self::RunActive(run)
            | Self::RunSucceeded(run)
            | Self::RunEnded(run)
            | Self::StepReached(run, _)
            | Self::StepBegan(run, _) => Some(run.job),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The time since the history's start.
    pub(crate) time: Duration,
    pub(crate) process: ProcessId,
    pub(crate) event: Event,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.time.as_secs_f64();
        write!(f, "{seconds:9.4} s  process {}  {:?}", self.process, self.event)
    }
}

/// The events of one seed, in order. Clones share them.
#[derive(Clone)]
pub struct History {
    seed: u64,
    pub(crate) pace: Pace,
    start: Instant,
    log: Arc<Mutex<EventLog>>,
}

#[derive(Default)]
struct EventLog {
    entries: Vec<Entry>,
    /// The processes that have crashed or exited.
    ended: BTreeSet<ProcessId>,
}

impl History {
    pub(crate) fn new(seed: u64, pace: Pace) -> Self {
        Self {
            seed,
            pace,
            start: Instant::now(),
            log: Arc::default(),
        }
    }

    /// The seed from which it was drawn.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn record(&self, process: ProcessId, event: Event) {
        let mut log = self.log.lock();
        match event {
            Event::Crashed | Event::Exited(_) => drop(log.ended.insert(process)),
            // tokio drops the tasks of a runtime in no fixed order.
            Event::RunEnded(_) | Event::Projection(ProjectionEvent::BatchEnded)
                if log.ended.contains(&process) =>
            {
                return;
            }
            _ => {}
        }

        let time = self.start.elapsed();
        log.entries.push(Entry { time, process, event });
    }

    pub(crate) fn has_ended(&self, process: ProcessId) -> bool {
        self.log.lock().ended.contains(&process)
    }

    pub(crate) fn entries(&self) -> MappedMutexGuard<'_, [Entry]> {
        MutexGuard::map(self.log.lock(), |log| log.entries.as_mut_slice())
    }
}

/// One line for each event.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries().iter().try_for_each(|entry| writeln!(f, "{entry}"))
    }
}
