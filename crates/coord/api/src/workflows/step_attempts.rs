//! The stored form of a workflow's step attempts (WORK-13). Stored jobs and the readers
//! of `--json` rely on it, so it can only be extended. All other Rust code uses the types of this module.
//!
//! Each attempt is an ordinary step, so replays and `redrive --from` need nothing special:
//!
//! | stored name | value |
//! |---|---|
//! | `pay`, `pay (attempt 2)` | the result, or `{"(failed)": ERROR, "retry_in": SECONDS}` |
//! | `pay (back-off 1)` | the sleep after the first attempt |
//! | `pay (attempt 2) (fatal)` | `true`: a [`AttemptNote`] about that attempt |
//!
//! A *workflow* is a job whose handler saves its progress in *steps*: named values that are stored with the job. Each
//! *run* starts the handler from the top, and *replays* the saved steps instead of repeating their work. A step's
//! *order* is its position in the job's history. In this file, an *attempt* is one try of a step's work, not a run of
//! the job.
//!
//! A *redrive* makes a dead job pending again. A *note* is a step in which Esker records a fact about another step.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::replay_notes::is_about_job;
use crate::{Step, Timer};

/// The longest name of a workflow's step. It leaves space for the suffixes.
pub const MAX_NAME_BYTES: usize = 160;

/// The longest message of an error that Rust saves, in bytes.
const MAX_MESSAGE_BYTES: usize = 8000;

/// Returns the stored name of an attempt. The numbers start at 1, and continue after a redrive.
pub fn attempt_name(step: &str, number: i64) -> String {
    if number == 1 {
        step.to_owned()
    } else {
        format!("{step} (attempt {number})")
    }
}

/// Returns the stored name of the sleep that follows an attempt.
pub fn backoff_name(step: &str, number: i64) -> String {
    format!("{step} (back-off {number})")
}

/// A fact about an attempt. It is stored as a step that the handler never asks for.
///
/// Four notes detect an attempt that kills its process (CP-16). After a crash, a job is run in isolation, so that
/// another crash must be its own:
///
/// - If the job runs alone in its worker, a crash kills the worker, which then cannot write. So `Alone` is written
///   before the work, and an unfinished attempt without the matching `Survived` has crashed.
/// - If the job runs in a child process of its own, the worker outlives it. `OwnProcess` is written before the work,
///   and `Crashed` if the child dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptNote {
    /// The attempt's error has ended the job.
    Fatal,
    /// The job was redriven after that fatal error. The storage engines write this note as part of the redrive.
    Redriven,
    /// The attempt's work has begun in a job that ran alone in its worker, for the n-th time.
    Alone(u32),
    /// The run that wrote `Alone` with this number has ended without a crash, although the work had not finished.
    Survived(u32),
    /// The attempt's work has begun in a process of its own, beside other processes, for the n-th time.
    OwnProcess(u32),
    /// The worker has seen that process die before the work had finished.
    Crashed,
    /// The handler has dropped the step's future before it got the saved value, as with the loser of a race. A replay
    /// therefore need not ask for this step (CP-17).
    Lost,
    /// A replay has not asked for this saved step, perhaps only because the concurrent part of the handler that leads
    /// to it was slow. Replays wait for that part, until the job has a step with a higher order than this number.
    Awaited(i64),
    /// The step records a *patch*: a named change of the workflow's code. The code has retired that patch, so a replay
    /// need not ask for the step (CP-21).
    Retired,
}

impl AttemptNote {
    /// Returns the stored name of this note about an attempt.
    pub fn name(self, attempt: &str) -> String {
        match self {
            Self::Fatal => format!("{attempt} (fatal)"),
            Self::Redriven => format!("{attempt} (redriven)"),
            Self::Alone(number) => format!("{attempt} (alone {number})"),
            Self::Survived(number) => format!("{attempt} (survived {number})"),
            Self::OwnProcess(number) => format!("{attempt} (process {number})"),
            Self::Crashed => format!("{attempt} (crashed)"),
            Self::Retired => format!("{attempt} (retired)"),
            Self::Lost => format!("{attempt} (lost)"),
            Self::Awaited(order) => format!("{attempt} (awaited {order})"),
        }
    }

    /// If a stored step is a note, returns it with the name of its attempt.
    pub fn decode(step: &Step) -> Option<(Self, &str)> {
        // A note has the value `true`, and the handler has never received it. That tells it from an app's step with a
        // similar name.
        if step.unasked_value()?.as_bytes() != b"true" {
            return None;
        }

        let (attempt, suffix) = step.name.strip_suffix(')')?.rsplit_once(" (")?;
        let note = match suffix.split_once(' ') {
            None if suffix == "fatal" => Self::Fatal,
            None if suffix == "redriven" => Self::Redriven,
            Some(("alone", number)) => Self::Alone(number.parse().ok()?),
            Some(("survived", number)) => Self::Survived(number.parse().ok()?),
            Some(("process", number)) => Self::OwnProcess(number.parse().ok()?),
            None if suffix == "crashed" => Self::Crashed,
            None if suffix == "retired" => Self::Retired,
            None if suffix == "lost" => Self::Lost,
            Some(("awaited", order)) => Self::Awaited(order.parse().ok()?),
            _ => return None,
        };
        Some((note, attempt))
    }
}

/// If this step notes a fatal error, returns the name of the note that a redrive adds for it (CP-15).
pub fn redrive_note(step: &Step) -> Option<String> {
    let (note, attempt) = AttemptNote::decode(step)?;
    (note == AttemptNote::Fatal).then(|| AttemptNote::Redriven.name(attempt))
}

/// The saved value of an attempt that has failed.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FailedAttempt {
    /// Usually an [`ErrorRecord`].
    #[serde(rename = "(failed)")]
    pub error: Box<RawValue>,
    /// The seconds until the next attempt. `None` after the last.
    pub retry_in: Option<i64>,
}

impl FailedAttempt {
    /// The start of each saved value.
    pub const PREFIX: &str = r#"{"(failed)":"#;

    /// Returns a text as it appears within a saved value, for a search.
    pub fn escape(text: &str) -> String {
        let quoted = serde_json::Value::from(text).to_string();
        quoted[1..quoted.len() - 1].to_owned()
    }

    /// Parses an attempt's saved value. Returns `None` if it is the result of a successful attempt.
    pub fn decode(value: &[u8]) -> Option<Self> {
        // Serde would also read a struct from an array.
        let object = Some(value).filter(|json| json.starts_with(b"{"))?;
        serde_json::from_slice(object).ok()
    }

    /// The value to save.
    pub fn encode(&self) -> Box<RawValue> {
        to_raw_value(self).expect("both fields are JSON")
    }
}

/// The fields that Rust, Python and Node all save of an attempt's error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRecord {
    /// The name of the error's class.
    #[serde(rename = "type")]
    pub class: String,
    /// The error's message.
    pub message: String,
    /// The stack trace, which may be empty.
    #[serde(default)]
    pub stack: String,
}

impl ErrorRecord {
    /// The class of the error of a step that has crashed its process (CP-16).
    pub const OUTCOME_UNKNOWN: &str = "OutcomeUnknown";

    /// The class of the error of a join with dead children (CP-05).
    pub const DEAD_CHILDREN: &str = "DeadChildren";

    /// Parses a saved error. Workers in other languages may save any JSON value, and one of another shape becomes the
    /// message.
    pub fn decode(error: &RawValue) -> Self {
        let json = error.get();
        serde_json::from_str(json).unwrap_or_else(|_| Self {
            class: "Error".to_owned(),
            message: serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
            stack: String::new(),
        })
    }

    /// The record of an error without a stack. A long message is cut.
    pub fn encode(class: &str, message: &str) -> Box<RawValue> {
        let message = &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        let record = serde_json::json!({ "type": class, "message": message, "stack": "", "causes": [] });
        to_raw_value(&record).expect("the record is JSON")
    }
}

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
