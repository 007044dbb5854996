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
//! In this file, an *attempt* is one try of a step's work, not a run of the job.

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::Step;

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
    /// The step records a patch. The code has retired that patch, so a replay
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
