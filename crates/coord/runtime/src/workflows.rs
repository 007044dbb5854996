//! Workflows: jobs that save steps, and continue from them in a later run (CP-*).
//!
//! Each layer uses only those before it:
//!
//! 1. `reading.rs`, `signals.rs`, `repair.rs` and `retry_warning.rs` read and change it from outside the job.
//! 2. `replay.rs`, `run_state.rs` and `held_locks.rs`: the state of one run, which its [`Attempt`](crate::Attempt) holds.
//! 3. `calls.rs`: the attempt's methods that run steps, wait and spawn. `drive.rs` polls the handler that calls them.
//! 4. `retries.rs`: steps with their own attempts and saved errors, for all languages.
//! 5. `typed_run.rs` gives them to Rust, and `saving.rs` has `Attempt::step`.

pub(crate) mod calls;
mod drive;
pub(crate) mod held_locks;
pub(crate) mod reading;
mod repair;
pub(crate) mod replay;
pub(crate) mod retries;
pub(crate) mod retry_warning;
pub(crate) mod run_state;
mod saving;
pub(crate) mod signals;
pub(crate) mod step_error;
mod typed_run;
