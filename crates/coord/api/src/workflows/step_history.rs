//! Groups a job's stored steps by the names that its handler gave them, for the dashboard and the commands (CI-15).
//!
//! A step's attempts, back-offs and notes are stored apart, under the names that `step_attempts.rs` lists.

use std::collections::HashMap;

use super::replay_notes::is_about_job;
use crate::{AttemptNote, ErrorRecord, FailedAttempt, Step, Timer, attempt_name, backoff_name};

/// A step as its handler sees it, with all of its attempts. Waits have no failures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepHistory {
    /// The name that the handler has given it.
    pub name: String,
    /// The attempts that have failed, in order.
    pub failures: Vec<AttemptFailure>,
    /// The stored step that has not failed: a result, a wait, a signal from outside, or the start of child jobs.
    pub outcome: Option<Step>,
}

/// One failed attempt in a [`StepHistory`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptFailure {
    /// The stored step, which has the attempt's time and order.
    pub step: Step,
    /// The attempt's error.
    pub error: ErrorRecord,
    /// True if no attempt was left, so that the handler gets the error.
    pub is_final: bool,
    /// The sleep before the next attempt, once it has begun.
    pub backoff: Option<Step>,
    /// True if the error has ended the job, so that a redrive retries the step.
    pub is_fatal: bool,
    /// True if a redrive has given the step new attempts after this one.
    pub was_redriven: bool,
}

impl AttemptFailure {
    /// Returns the error's class and message, for people.
    pub fn summary(&self) -> String {
        let ErrorRecord { class, message, .. } = &self.error;
        if message.is_empty() {
            class.clone()
        } else {
            format!("{class}: {message}")
        }
    }
}

impl StepHistory {
    /// Groups the stored steps of a job, in the order of their first attempts. Notes and Esker's warnings about replays
    /// get no group.
    pub fn group(steps: Vec<Step>) -> Vec<Self> {
        let names: Vec<String> = steps.iter().map(|step| step.name.clone()).collect();
        let mut ungrouped: HashMap<String, Step> =
            steps.into_iter().map(|step| (step.name.clone(), step)).collect();

        // The names of later attempts and back-offs extend the name of the first attempt. So with the shortest names
        // first, `collect` takes them before they could start groups of their own.
        let mut shortest_first: Vec<&String> = names.iter().collect();
        shortest_first.sort_by_key(|name| name.len());
        let mut groups = HashMap::new();
        for name in shortest_first {
            if ungrouped
                .get(name)
                .is_some_and(|step| AttemptNote::decode(step).is_none() && !is_about_job(step))
            {
                groups.insert(name, Self::collect(name, &mut ungrouped));
            }
        }

        names.iter().filter_map(|name| groups.remove(name)).collect()
    }

    /// Returns the first of its stored steps, which has the time and order of its beginning.
    pub fn first(&self) -> &Step {
        let failed = self.failures.first().map(|failure| &failure.step);
        failed
            .or(self.outcome.as_ref())
            .expect("a group has a stored step")
    }

    /// Returns the latest attempt, if it has failed.
    pub fn current_failure(&self) -> Option<&AttemptFailure> {
        self.failures.last().filter(|_| self.outcome.is_none())
    }

    /// True if it has run out of attempts.
    pub fn is_exhausted(&self) -> bool {
        self.current_failure()
            .is_some_and(|failure| failure.is_final && !failure.was_redriven)
    }

    /// True if a redrive retries this step: its error has ended the job, and no attempt has succeeded since.
    pub fn is_retried_by_redrive(&self) -> bool {
        let last_final = self.failures.iter().rfind(|failure| failure.is_final);
        self.outcome.is_none() && last_final.is_some_and(|failure| failure.is_fatal)
    }

    /// Returns its state in a few words, for people. Only a live job makes further attempts.
    pub fn state(&self, is_job_live: bool) -> String {
        let count = self.failures.len();
        let attempts = if count == 1 { "attempt" } else { "attempts" };
        match &self.outcome {
            Some(outcome) if count == 0 => outcome.state(),
            Some(outcome) => format!("{} after {count} failed {attempts}", outcome.state()),
            None if is_job_live && !self.is_exhausted() => {
                format!("retrying after {count} failed {attempts}")
            }
            None => format!("failed after {count} {attempts}"),
        }
    }

    /// Builds the history of one step, and removes its attempts and back-offs from `ungrouped`.
    fn collect(name: &str, ungrouped: &mut HashMap<String, Step>) -> Self {
        let mut history = Self {
            name: name.to_owned(),
            failures: Vec::new(),
            outcome: None,
        };

        let mut number = 1;
        while let Some(step) = ungrouped.remove(&attempt_name(name, number)) {
            // A signal's value comes from outside, so it is no failure even if it looks like one.
            let value = step.value.as_ref().filter(|_| !step.is_signal());
            let Some(failure) = value.and_then(|value| FailedAttempt::decode(value.as_bytes())) else {
                history.outcome = Some(step);
                break;
            };

            let backoff = backoff_name(name, number);
            let has_backoff = ungrouped
                .get(&backoff)
                .is_some_and(|step| step.timer == Some(Timer::Sleep));
            let is_fatal = ungrouped.contains_key(&AttemptNote::Fatal.name(&step.name));
            history.failures.push(AttemptFailure {
                error: ErrorRecord::decode(&failure.error),
                is_final: failure.retry_in.is_none(),
                backoff: has_backoff.then(|| ungrouped.remove(&backoff)).flatten(),
                is_fatal,
                was_redriven: is_fatal && ungrouped.contains_key(&AttemptNote::Redriven.name(&step.name)),
                step,
            });
            number += 1;
        }
        history
    }
}
