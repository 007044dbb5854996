//! Workers, which claim jobs and run a handler for each (CQ-07, CO-02).
//!
//! Each layer uses only those before it:
//!
//! 1. `attempt.rs`: a claimed job as its handler sees it. It refers to its `served_queue.rs`, and to its place among the
//!    `executors.rs`. `error.rs` has the handler's errors, and `decline.rs` the one that leaves the job to another worker.
//! 2. [`crate::workflows`], which gives the attempt its steps.
//! 3. `start.rs` and `run.rs` take one job from its claim to its stored outcome. `outcomes.rs` passes that to the metrics,
//!    the log and the error hooks, and `deaths.rs` adds the jobs that die without a run.
//! 4. `dispatcher.rs` claims and runs the jobs of many queues, and `presence.rs` lists it among the live workers.
//!    `consumer.rs` runs a consumer of a stream, under a lock and with retries.
//! 5. `untyped.rs` has `Queue::work`, and `typed.rs` the [`Worker`](crate::Worker) for Rust. `remote.rs` serves handlers
//!    in other processes.

pub(crate) mod attempt;
pub(crate) mod byte_backlog;
pub(crate) mod consumer;
mod deaths;
pub(crate) mod decline;
pub(crate) mod dispatcher;
pub(crate) mod error;
pub(crate) mod executors;
pub(crate) mod hook_backlog;
pub(crate) mod isolation;
pub(crate) mod options;
pub(crate) mod outcomes;
pub(crate) mod presence;
pub(crate) mod remote;
pub(crate) mod report;
pub(crate) mod result;
mod run;
mod served_queue;
mod slot;
mod spawned;
pub(crate) mod start;
#[cfg(feature = "tower")]
pub(crate) mod tower;
pub(crate) mod typed;
pub(crate) mod untyped;
