//! What one run of a workflow remembers about its steps' attempts. The job's `Attempt` points to this state, and
//! `retries.rs` and `typed_run.rs` act on it.

use std::{collections::BTreeMap, sync::Mutex};

use crate::worker::error::JobError;

/// The state of one run of a workflow.
#[derive(Default)]
pub struct WorkflowRun(pub(super) Mutex<Failures>);

/// The steps that have run out of attempts, as one run has met them.
#[derive(Default)]
pub(super) struct Failures {
    /// The final errors that the handler has received in this run, by the names of their steps.
    pub(super) received: BTreeMap<String, FinalFailure>,
    /// The saved failures that the handler did not get, because a redrive has given their steps new attempts. Each
    /// comes with the order of that redrive.
    pub(super) redriven: Vec<(FinalFailure, i64)>,
}

/// A step that has run out of attempts.
pub(super) struct FinalFailure {
    /// The stored name of the step's last attempt.
    pub(super) last_attempt: String,
    /// The number of the step's call among the calls of the handler.
    pub(super) call: u64,
    /// The number of the handler's latest call at the moment when this run reached the failure. It is higher than
    /// `call` if the handler has begun other steps meanwhile.
    pub(super) latest_call: u64,
}

/// Wraps `WorkflowRun`, which handles only JSON, for a handler with typed values.
#[derive(Default)]
pub(crate) struct TypedRun {
    /// Retries the steps, and saves their values and errors.
    pub(super) steps: WorkflowRun,
    /// The stored name of each step's latest attempt, by the step's name. It has only the attempts begun in this run.
    pub(super) stored_names: Mutex<BTreeMap<String, String>>,
    /// An error that ends the run. The handler must not see it, because a replay would not.
    pub(super) interruption: Mutex<Option<JobError>>,
}
