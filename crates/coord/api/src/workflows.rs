//! What the engines store for workflows (CP-*).
//!
//! A *step* is a named value that is stored with a job, such as the result of some work, a timer or a signal.

pub(crate) mod engine;
pub(crate) mod replay_notes;
pub(crate) mod step_attempts;
pub(crate) mod step_reset;
pub(crate) mod steps;
