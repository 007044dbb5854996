//! What the engines store for workflows (CP-*).
//!
//! - `steps.rs`: a stored step. `step_call.rs`: the operations on one.
//! - `step_attempts.rs` and `replay_notes.rs`: the steps that Esker saves for itself. `step_history.rs` groups them for people.
//! - `step_reset.rs`: what a redrive from a step undoes.

pub(crate) mod engine;
pub(crate) mod replay_notes;
pub(crate) mod step_attempts;
pub(crate) mod step_call;
pub(crate) mod step_history;
pub(crate) mod step_reset;
pub(crate) mod steps;
