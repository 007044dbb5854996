//! The steps of a history. They are printed when a test fails.

use std::{fmt, ops::RangeInclusive};

use esker_coord_runtime::{
    CheckedJob, CheckedSchedule, ExplicitOptions, JobExtras, JobKeys, Name, NewEvent, Payload, QueueOptions,
    ScheduleOptions, Start,
};
use esker_testing::histories;

use super::controls::Control;
use crate::world::name;

/// A few names, so that steps affect each other. Two differ only in case, which some databases ignore when they sort.
pub(crate) const QUEUES: [&str; 2] = ["q", "Q"];
pub(crate) const STREAMS: [&str; 2] = ["s", "S"];
pub(crate) const CONSUMERS: [&str; 2] = ["c", "C"];
pub(crate) const WORKERS: [&str; 2] = ["w", "x"];
pub(crate) const LOCKS: [&str; 2] = ["l", "L"];
pub(crate) const OWNERS: [&str; 2] = ["a", "b"];
/// Each schedule has its own queue, so that the order in which they fire does not matter.
pub(crate) const SCHEDULES: [&str; 2] = ["d", "D"];

/// A job to enqueue.
#[derive(Clone)]
pub(crate) struct NewJobStep {
    pub(crate) payload: u64,
    pub(crate) start: Start,
    pub(crate) priority: i64,
    pub(crate) expires_after: Option<i64>,
    pub(crate) options: QueueOptions,
    pub(crate) keys: JobKeys,
    pub(crate) trace_context: Option<&'static str>,
}

/// An event to publish.
#[derive(Clone)]
pub(crate) struct NewEventStep {
    pub(crate) payload: u64,
    pub(crate) key: Option<&'static str>,
}

/// One step. `handle` is taken modulo the number of handles. Jobs, claims and locks are counted from the newest, so
/// that a step means the same when earlier steps are removed.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Publish {
        handle: usize,
        stream: &'static str,
        events: Vec<NewEventStep>,
    },
    Read {
        handle: usize,
        stream: &'static str,
        after: i64,
        limit: usize,
    },
    ReadSaved {
        handle: usize,
        stream: &'static str,
        consumer: &'static str,
        limit: usize,
    },
    SaveOffset {
        handle: usize,
        stream: &'static str,
        consumer: &'static str,
        offset: i64,
        from: RangeInclusive<i64>,
    },
    GetOffset {
        handle: usize,
        stream: &'static str,
        consumer: &'static str,
    },
    Trim {
        handle: usize,
        stream: &'static str,
        horizon: i64,
    },
    Enqueue {
        handle: usize,
        queue: &'static str,
        jobs: Vec<NewJobStep>,
    },
    Claim {
        handle: usize,
        queue: &'static str,
        worker: &'static str,
        n: usize,
    },
    Ack {
        handle: usize,
        queue: &'static str,
        claims: Vec<usize>,
    },
    EndClaim {
        handle: usize,
        claim: usize,
        wrong: Option<Wrong>,
        end: End,
    },
    Cancel {
        handle: usize,
        queue: &'static str,
        job: usize,
    },
    GetJob {
        handle: usize,
        queue: &'static str,
        job: usize,
    },
    Sweep {
        handle: usize,
        queue: &'static str,
    },
    NextReady {
        handle: usize,
        queue: &'static str,
    },
    Dead {
        handle: usize,
        queue: &'static str,
        after: Option<usize>,
        limit: i64,
    },
    Redrive {
        handle: usize,
        queue: &'static str,
        job: usize,
    },
    RedriveAll {
        handle: usize,
        queue: &'static str,
    },
    Purge {
        handle: usize,
        queue: &'static str,
    },
    TryLock {
        handle: usize,
        lock: &'static str,
        owner: &'static str,
        ttl: i64,
    },
    Renew {
        handle: usize,
        lock: usize,
        ttl: i64,
    },
    Release {
        handle: usize,
        lock: usize,
    },
    Schedule {
        handle: usize,
        schedule: &'static str,
        spec: &'static str,
        job: NewJobStep,
    },
    Unschedule {
        handle: usize,
        schedule: &'static str,
    },
    Fire {
        handle: usize,
        lock: usize,
    },
    Inspect {
        handle: usize,
    },
    Transaction {
        handle: usize,
        parts: Vec<Part>,
        commit: bool,
    },
    Control {
        handle: usize,
        control: Control,
    },
    Clock(i64),
    Reopen,
}

/// The end of a claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    Ack,
    Retry { error: Option<&'static str>, delay: i64 },
    Fail { error: Option<&'static str> },
    Release,
    Heartbeat(i64),
}

/// The wrong part of a claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wrong {
    Worker,
    Token,
    Queue,
}

/// A call inside a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Part {
    Enqueue {
        queue: &'static str,
        jobs: Vec<NewJobStep>,
    },
    Publish {
        stream: &'static str,
        events: Vec<NewEventStep>,
        at_commit: bool,
    },
    Notify,
    SaveOffset {
        stream: &'static str,
        consumer: &'static str,
        offset: i64,
        from: RangeInclusive<i64>,
    },
    GetOffset {
        stream: &'static str,
        consumer: &'static str,
    },
    GetJob {
        queue: &'static str,
        job: usize,
    },
    Read {
        stream: &'static str,
        after: i64,
        limit: usize,
    },
    ReadSaved {
        stream: &'static str,
        consumer: &'static str,
        limit: usize,
    },
    /// Reads through another handle before the commit.
    Outside {
        handle: usize,
    },
}

/// A whole history.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct History {
    /// `true` if all data is compared after each step, which shows a difference early. Otherwise the engine's caches
    /// are left alone.
    pub(crate) eager: bool,
    /// `true` if the steps use two handles.
    pub(crate) two_handles: bool,
    /// `true` if one of the queues keeps a journal.
    pub(crate) has_journal: bool,
    /// `true` if the steps use queue settings and the steps of jobs.
    pub(crate) is_controlled: bool,
    pub(crate) steps: Vec<Step>,
}

impl histories::Step for Step {
    /// The number of parts that could be removed, or the distance to the newest job.
    fn weight(&self) -> usize {
        match self {
            Self::Publish { events, .. } => events.len(),
            Self::Enqueue { jobs, .. } => jobs.len(),
            Self::Ack { claims, .. } => claims.len(),
            Self::Transaction { parts, .. } => parts.len(),
            _ => self.clone().back().map_or(0, |back| *back),
        }
    }

    /// The `n`-th simpler form of this step: with a part less, or with a newer job.
    fn simpler(&self, n: usize) -> Option<Self> {
        let mut simpler = self.clone();
        match &mut simpler {
            Self::Publish { events, .. } => without(events, n)?,
            Self::Enqueue { jobs, .. } => without(jobs, n)?,
            Self::Ack { claims, .. } => without(claims, n)?,
            Self::Transaction { parts, .. } => without(parts, n)?,
            other => {
                let back = other.back().filter(|back| **back > 0)?;
                *back = *[0, *back / 2].get(n)?;
            }
        }
        Some(simpler)
    }
}

impl Step {
    /// The distance from the newest job, claim or lock to the one that the step means.
    fn back(&mut self) -> Option<&mut usize> {
        match self {
            Self::EndClaim { claim: back, .. }
            | Self::Cancel { job: back, .. }
            | Self::GetJob { job: back, .. }
            | Self::Redrive { job: back, .. }
            | Self::Renew { lock: back, .. }
            | Self::Release { lock: back, .. }
            | Self::Fire { lock: back, .. } => Some(back),
            _ => None,
        }
    }
}

/// Removes one part unless it is the last.
fn without<T>(parts: &mut Vec<T>, part: usize) -> Option<()> {
    if part >= parts.len() || parts.len() == 1 {
        return None;
    }
    parts.remove(part);
    Some(())
}

impl NewJobStep {
    /// With `has_extras`, the payload also chooses a tenant and attempts per step.
    pub(crate) fn checked_job(&self, has_extras: bool) -> CheckedJob {
        let mut extras = JobExtras::default();
        if has_extras {
            let tenant = [
                Some(("t", 1)),
                Some(("t", 2)),
                Some(("t", 3)),
                Some(("T", 1)),
                None,
                None,
                None,
                None,
            ];
            let (tenant, limit) = tenant[usize::from(self.payload.to_le_bytes()[0] % 8)].unzip();
            (extras.tenant, extras.tenant_limit) = (tenant.map(str::to_owned), limit);
            extras.attempts_per_step = self.payload & 256 != 0;
        }
        CheckedJob {
            extras,
            ..self.new_job()
        }
    }

    fn new_job(&self) -> CheckedJob {
        CheckedJob {
            payload: Payload::new(self.payload.to_le_bytes().to_vec()),
            priority: self.priority,
            start: self.start,
            expires_after: self.expires_after,
            options: self.options,
            boundary: None,
            keys: self.keys.clone(),
            trace_context: self.trace_context.map(str::to_owned),
            extras: JobExtras::default(),
            explicit: ExplicitOptions::default(),
        }
    }
}

impl NewEventStep {
    pub(crate) fn new_event(&self) -> NewEvent {
        let payload = Payload::new(self.payload.to_le_bytes().to_vec());
        match self.key {
            Some(key) => NewEvent::with_key(key, payload).expect("a key that is not empty"),
            None => NewEvent::new(payload),
        }
    }
}

/// The schedule of a step.
pub(crate) fn new_schedule(schedule: &str, spec: &str, job: &NewJobStep) -> CheckedSchedule {
    CheckedSchedule {
        name: name(schedule),
        spec: spec.parse().expect("a valid specification"),
        queue: queue_of(schedule),
        job: job.new_job(),
        options: ScheduleOptions::default(),
        may_change_queue: true,
    }
}

fn queue_of(schedule: &str) -> Name {
    name(if schedule == SCHEDULES[0] {
        QUEUES[0]
    } else {
        QUEUES[1]
    })
}

impl fmt::Debug for NewJobStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "job {:x}, visible {}",
            self.payload & 0xffff,
            self.options.visibility_timeout_s
        )?;
        if self.start != Start::Now {
            write!(f, ", start {:?}", self.start)?;
        }
        for (word, value) in [
            ("priority", Some(self.priority).filter(|priority| *priority != 0)),
            (
                "attempts",
                Some(self.options.max_attempts).filter(|attempts| *attempts != 3),
            ),
            ("expires after", self.expires_after),
            ("kept", self.options.dead_letter_retention_s),
        ] {
            if let Some(value) = value {
                write!(f, ", {word} {value}")?;
            }
        }
        if let Some((key, _)) = self.keys.unique() {
            write!(f, ", unique {key} {}", self.keys.on_repeat.as_str())?;
        }
        if let Some((key, limit)) = self.keys.serial() {
            write!(f, ", {limit} of {key}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for NewEventStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "event {:x}", self.payload & 0xffff)?;
        self.key.map_or(Ok(()), |key| write!(f, ", key {key}"))
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in (1..).zip(&self.steps) {
            writeln!(f, "{number:>3}. {step:?}")?;
        }
        Ok(())
    }
}
