//! Workflows: jobs that save steps, and continue from them in a later run (CP-*).
//!
//! Each layer uses only those before it:
//!
//! 1. `steps.rs`, `step_attempts.rs` and `replay_notes.rs`: what is stored. `signals.rs` and `repair.rs` change it from outside the job.
//! 2. `replay.rs`: the state of one run, and the order in which it gets its saved answers. It does not call the worker.
//! 3. `calls.rs`: the methods of [`Attempt`](crate::Attempt) with which a handler runs steps, waits and spawns.
//! 4. `retries.rs`: steps with their own attempts and saved errors, for all languages. `typed_run.rs` gives them to Rust.
//!
//! A *step* is a named value that is stored with a job, such as the result of some work, a timer or a signal. Each
//! *run* of the job starts its handler from the top, and saved steps return their values at once: this is a *replay*. A
//! value that the handler gets from a step is an *answer*.

pub(crate) mod calls;
pub(crate) mod engine;
pub(crate) mod repair;
pub(crate) mod replay;
pub(crate) mod replay_notes;
pub(crate) mod retries;
pub(crate) mod retry_warning;
pub(crate) mod signals;
pub(crate) mod step_attempts;
pub(crate) mod steps;
pub(crate) mod typed_run;
