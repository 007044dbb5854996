//! What one run remembers about its steps' attempts. Its `Replay` holds this state, and `retries.rs` acts on it.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct RunState {
    pub(super) failures: Failures,
    /// The stored name of each step's latest attempt, by the step's name. It has only the attempts begun in this run.
    pub(super) stored_names: BTreeMap<String, String>,
}

/// The steps that have run out of attempts, as one run has met them.
#[derive(Default)]
pub(super) struct Failures {
    /// The final errors that the handler has received in this run, by the names of their steps.
    pub(super) received: BTreeMap<String, FinalFailure>,
    /// The saved failures that the handler did not get, because a redrive has given their steps new attempts. Each
    /// comes with the order of that redrive.
    pub(super) redriven: Vec<(FinalFailure, i64)>,
    /// The joins that have failed because of dead children.
    pub(super) joins: BTreeSet<String>,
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
