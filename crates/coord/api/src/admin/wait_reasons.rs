//! Explains why a job waits (CI-06).
//!
//! A job whose start time is still ahead has reasons of its own: a delay, a retry, or the steps that it sleeps on. Only a job that
//! is due waits for its serial key, its tenant and its queue's limits. A paused queue is always reported.

use serde::Serialize;

use crate::{JobDetails, JobState, Step, StepHistory, Timer};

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

        // The wait is over if the step has a value, or no live child.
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

impl JobDetails {
    /// Why the job waits. `of_queue` is the result of `queue_reasons`.
    pub fn reasons(&self, steps: &[Step], of_queue: &[Reason]) -> Vec<Reason> {
        let Self { job, facts } = self;
        // A job that is not pending waits only if its claim has expired. The queue's reasons then apply to it too.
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
