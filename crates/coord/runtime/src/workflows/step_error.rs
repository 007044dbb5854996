//! The error that a workflow in Rust gets from a step.

use serde_json::value::RawValue;

use crate::{ErrorRecord, Name};

/// The final error of a [step](crate::WorkflowContext::step). Its source has the message of the last attempt.
///
/// `?` turns it into a [`JobError`](crate::JobError) that makes the job dead, also as the source of another error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the step {:?} has failed", .0.step.as_str())]
pub struct StepError(#[source] pub(crate) SavedError);

impl StepError {
    pub(crate) fn saved(step: &str, error: &RawValue) -> Self {
        Self(SavedError {
            step: Name::trusted(step),
            record: ErrorRecord::decode(error),
        })
    }

    /// Returns the name of the step.
    pub fn step(&self) -> &str {
        self.0.step.as_str()
    }

    /// Returns the error of the last attempt, with its causes.
    pub fn message(&self) -> &str {
        &self.0.record.message
    }

    /// Returns `true` if the step has [crashed](crate::StepOptions::fail_on_crash), so that its work may or may
    /// not have happened.
    pub fn is_outcome_unknown(&self) -> bool {
        self.0.record.class == ErrorRecord::OUTCOME_UNKNOWN
    }
}

/// The source of a [`StepError`]. It names the step, because a wrapper such as `anyhow::Error` hides the
/// type of the error itself, but not that of its source.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .record.message)]
pub(crate) struct SavedError {
    pub(crate) step: Name,
    pub(crate) record: ErrorRecord,
}
