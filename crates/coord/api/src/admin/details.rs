//! What the dashboard and `esker queue show` know about jobs, and why a job waits (CI-04, CI-06).
//!
//! A job is *live* while it is scheduled, ready or running. It ends as *done*, or as *dead* if it has failed permanently
//! or expired. A worker's *claim* is its temporary hold on a running job. A *step* is a named part of a job whose
//! result is saved; a job can sleep on a step until a timer, a signal or its child jobs give the step a result. A
//! *serial key* and a *tenant* each limit how many of their jobs run at once, and a *place* is one unit of such a
//! limit. An *engine* is a storage backend. Times are Unix seconds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Job, JobState, Phase, Step, Timer,
    queues::{checked_job::JobExtras, claim_end::Crash},
    workflows::step_attempts::StepHistory,
};

/// The most jobs that are read from a database table to list them (`JobScan`), or for a search that is not thorough.
pub const MAX_SCANNED: usize = 10_000;

/// The most jobs that a search returns from each database table.
pub const MAX_FOUND: usize = 50;

/// The minutes for which a queue remembers its [`Activity`].
pub const ACTIVITY_MINUTES: i64 = 1440;

/// A state by which jobs are listed and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobList {
    /// The live or dead jobs in a phase.
    In(Phase),
    /// The done jobs that the queue keeps.
    Done,
}

impl From<Phase> for JobList {
    fn from(phase: Phase) -> Self {
        Self::In(phase)
    }
}

impl JobList {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::In(Phase::Ready),
        Self::In(Phase::Scheduled),
        Self::In(Phase::Running),
        Self::In(Phase::Dead),
        Self::Done,
    ];

    /// Its name, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::In(phase) => phase.as_str(),
            Self::Done => "done",
        }
    }

    /// The list with a [name](Self::as_str).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|list| list.as_str() == name)
    }
}

/// The ids in a `JobList`. An engine reads at most [`MAX_SCANNED`] jobs for it, so a long list is incomplete.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobScan {
    /// The ids. Done jobs come newest first, and others in no order.
    pub ids: Vec<i64>,
    /// The age of the oldest job, if this is the list of ready ones.
    pub oldest_ready_s: Option<i64>,
    /// True if the list may be longer.
    pub is_cut: bool,
}

/// A [`JobScan`] with the number of its jobs instead of their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobCount {
    /// The number of jobs.
    pub jobs: u64,
    /// The age of the oldest job, if this is the list of ready ones.
    pub oldest_ready_s: Option<i64>,
    /// True if the list may be longer.
    pub is_cut: bool,
}

impl JobScan {
    /// Counts the jobs.
    pub fn count(&self) -> JobCount {
        JobCount {
            jobs: self.ids.len() as u64,
            oldest_ready_s: self.oldest_ready_s,
            is_cut: self.is_cut,
        }
    }

    /// Builds a list from the ids and start times that an engine has read. An engine may mix ready and scheduled
    /// jobs, so this drops those of the other list.
    pub fn of(list: JobList, entries: impl IntoIterator<Item = (i64, i64)>, now: i64) -> Self {
        let mut scan = Self::default();
        for (read, (id, run_at)) in entries.into_iter().enumerate() {
            if read == MAX_SCANNED {
                scan.is_cut = true;
                break;
            }
            match list {
                JobList::In(Phase::Ready) if run_at > now => continue,
                JobList::In(Phase::Scheduled) if run_at <= now => continue,
                JobList::In(Phase::Ready) => {
                    scan.oldest_ready_s = scan.oldest_ready_s.max(Some(now.saturating_sub(run_at)));
                }
                _ => {}
            }
            scan.ids.push(id);
        }
        scan
    }

    /// Returns the ids that follow the id `after`, or all ids if that is 0. Done jobs keep their order, and the result
    /// is empty if `after` is not among them. Other lists are sorted by id.
    pub fn after(&self, list: JobList, after: i64) -> Vec<i64> {
        let mut ids = self.ids.clone();
        if list != JobList::Done {
            ids.retain(|id| *id > after);
            ids.sort_unstable();
        } else if after != 0 {
            ids.drain(
                ..ids
                    .iter()
                    .position(|id| *id == after)
                    .map_or(ids.len(), |last| last + 1),
            );
        }
        ids
    }
}

/// The result of a search in payloads and errors.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FoundJobs {
    /// The queue and the id of each job.
    pub jobs: Vec<(String, i64)>,
    /// True if older jobs were left out.
    pub is_cut: bool,
}

/// What the workers of a queue have done in some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Activity {
    /// Jobs that are done.
    pub done: i64,
    /// Attempts that have failed.
    pub failed: i64,
    /// The longest time for which a job was ready before its claim.
    pub longest_wait_s: i64,
}

impl Activity {
    /// Creates an activity with these figures.
    pub fn new(done: i64, failed: i64, longest_wait_s: i64) -> Self {
        Self {
            done,
            failed,
            longest_wait_s,
        }
    }

    /// Adds the activity of another period.
    pub fn add(&mut self, other: Self) {
        self.done += other.done;
        self.failed += other.failed;
        self.longest_wait_s = self.longest_wait_s.max(other.longest_wait_s);
    }
}

/// For each queue's name, the minutes in which it was active, oldest first. A minute is given as its
/// distance from the current one.
pub type ActivityByQueue = BTreeMap<String, Vec<(i64, Activity)>>;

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

/// One reason why a job waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reason {
    /// A word for programs: `signal`, `sleep`, `children`, `timeout`, `expired`, `retry`, `start`, `serial_key`,
    /// `tenant`, `paused`, `concurrency`, `rate`, `claim` or `worker`.
    pub kind: &'static str,
    /// A sentence for people. `sentence` appends the ids in `jobs` to it.
    pub text: String,
    /// The step that the job waits for.
    pub step: Option<String>,
    /// Jobs that must end first.
    pub jobs: Vec<i64>,
}

impl Reason {
    /// Creates a reason.
    pub fn new(kind: &'static str, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
            step: None,
            jobs: Vec::new(),
        }
    }

    /// The text with its jobs.
    pub fn sentence(&self) -> String {
        let ids: Vec<_> = self.jobs.iter().map(i64::to_string).collect();
        if ids.is_empty() {
            self.text.clone()
        } else {
            format!("{} {}.", self.text, ids.join(", "))
        }
    }

    /// Returns why a job sleeps on a step, or `None` if the step's wait is over. `histories` has the failed attempts of
    /// the job's steps.
    fn of_step(step: &Step, histories: &[StepHistory]) -> Option<Self> {
        let name = &step.name;
        let until = step.deadline.and_then(time);
        let until = until.map_or_default(|time| format!(" until {time}"));

        // The second field of `children` counts the children that have not ended. The wait is over if the step has a
        // value, or if all its children have ended.
        let (kind, text) = match (&step.value, step.children, step.timer) {
            (Some(_), ..) | (_, Some((_, 0)), _) => return None,
            (_, Some((_, 1)), _) => ("children", format!("Waits for 1 child of {name:?}.")),
            (_, Some((_, live)), _) => ("children", format!("Waits for {live} children of {name:?}.")),
            (.., Some(Timer::Sleep)) => {
                let text = backoff_text(step, histories);
                (
                    "sleep",
                    text.unwrap_or_else(|| format!("Sleeps in {name:?}{until}.")),
                )
            }
            (.., Some(Timer::Timeout)) => ("timeout", format!("Waits at most{until}.")),
            (.., None) => ("signal", format!("Waits for the signal {name:?}{until}.")),
        };
        Some(Self {
            step: Some(name.clone()),
            ..Self::new(kind, text)
        })
    }
}

/// Describes a sleep if it is the back-off between two attempts of a step.
fn backoff_text(sleep: &Step, histories: &[StepHistory]) -> Option<String> {
    // A back-off is stored as a sleep step of its own. Find the step whose current failure has begun this sleep.
    let retried = histories.iter().find(|history| {
        let failure = history.current_failure();
        failure.is_some_and(|failure| failure.backoff.as_ref() == Some(sleep))
    })?;

    let name = &retried.name;
    let times = match retried.failures.len() {
        1 => "once".to_owned(),
        count => format!("{count} times"),
    };
    let at = sleep.deadline.and_then(time);
    let at = at.as_deref().unwrap_or("the end of time");
    Some(format!(
        "The step {name:?} has failed {times}, and runs again at {at}."
    ))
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

    /// Why the job waits. `of_queue` is the result of `queue_reasons`.
    pub fn reasons(&self, steps: &[Step], of_queue: &[Reason]) -> Vec<Reason> {
        let Self { job, facts } = self;
        // A *pending* job is scheduled or ready. Any other job waits only if it was running and its claim has expired.
        // The queue's reasons then apply to it too.
        if job.state != JobState::Pending {
            let is_lost = crate::is_claim_expired(job, facts.now);
            let lost = Reason::new(
                "claim",
                "Its claim has expired, so its worker is gone. The next worker with a free slot takes it over, or marks it as dead if it has no attempts left.",
            );
            return is_lost
                .then_some(lost)
                .into_iter()
                .chain(of_queue.iter().filter(|_| is_lost).cloned())
                .collect();
        }

        if job.expires_at.is_some_and(|at| at <= facts.now) {
            return vec![Reason::new(
                "expired",
                "Has expired, so the next claim makes it dead.",
            )];
        }

        // A job is *due* if its start time has come. Only then do its serial key, its tenant and the queue's limits
        // matter. A paused queue is always reported.
        let mut reasons = self.own_reasons(steps);
        let is_due = reasons.is_empty();

        let keys = [
            (
                "serial_key",
                "serial key",
                job.serial_key.as_ref(),
                &facts.serial_holders,
            ),
            ("tenant", "tenant", job.tenant.as_ref(), &facts.tenant_holders),
        ];
        for (kind, noun, key, holders) in keys {
            if let (true, Some(key), Some(holders)) = (is_due, key, holders) {
                // The ending for no, one or several holders. `Reason::sentence` appends their ids.
                let behind = [".", ", behind job", ", behind jobs"][holders.len().min(2)];
                let text = format!("Waits for a place of the {noun} {key:?}{behind}");
                reasons.push(Reason {
                    jobs: holders.clone(),
                    ..Reason::new(kind, text)
                });
            }
        }

        reasons.extend(
            of_queue
                .iter()
                .filter(|reason| is_due || reason.kind == "paused")
                .cloned(),
        );

        if reasons.is_empty() {
            reasons.push(Reason::new("worker", "Waits for a free worker."));
        }
        reasons
    }

    /// Returns why a pending job's start time is still ahead. The result is empty if the job is due.
    fn own_reasons(&self, steps: &[Step]) -> Vec<Reason> {
        let job = &self.job;
        if job.run_at <= self.facts.now {
            return Vec::new();
        }

        let awaited: Vec<_> = steps.iter().filter(|step| self.sleeps_on(&step.name)).collect();
        if !awaited.is_empty() {
            let histories = StepHistory::group(steps.to_vec());
            // If the wait of any step is over, `collect` yields `None`, and the job counts as due. `run_at` does not
            // show this on PostgreSQL, where it stays in the future until a worker next looks for jobs.
            let reasons: Option<Vec<_>> = awaited
                .into_iter()
                .map(|step| Reason::of_step(step, &histories))
                .collect();
            return reasons.unwrap_or_default();
        }

        let at = time(job.run_at).unwrap_or_else(|| "the end of time".to_owned());
        vec![if job.attempts > 0 {
            Reason::new("retry", format!("Has failed, and runs again at {at}."))
        } else {
            Reason::new("start", format!("Starts at {at}."))
        }]
    }
}

/// Formats Unix seconds. `None` if they are beyond the range of dates.
fn time(seconds: i64) -> Option<String> {
    let time = jiff::Timestamp::from_second(seconds).ok()?;
    Some(time.strftime("%F %T UTC").to_string())
}
