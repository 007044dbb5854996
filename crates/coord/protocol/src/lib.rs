//! Internal to Esker.
//!
//! The worker protocol, through which programs in other languages run jobs and use a store (WORK-*).
//! `docs/reference/protocol.md` specifies it.
//!
//! This crate only supervises processes and translates messages. The runtime is in `esker-coord-runtime`.
//!
//! A *program* is the app at the other end of a connection, the `Link`. It sends *requests*, such as `enqueue`. Esker
//! sends it *runs*: each is one attempt of a job, or one batch of a consumer. During a run, the program makes *calls*,
//! such as `step` and `sleep`. Each line begins with a *tag*, which names its request or run.
//!
//! A program *retires* by asking to be replaced. It may also ask for *reports* of failures, for its log and error
//! hooks. The first page of `esker-coord-runtime` has the terms of workers and workflows.
//!
//! | part | modules |
//! |---|---|
//! | the connection | `link`, `backlog`, `write_buffer`, `messages`, `options`, `stdio`, `connect` |
//! | requests | `session`, `requests`, and by topic `enqueue`, `managing`, `schedules`, `status`, `streams`, `consumer_requests`, `locks`, `setup` |
//! | runs | `run` for jobs, `consumers` for batches, `failures` for the reports of both |
//! | `esker worker` | `supervisor`, `process_pool`, `process`, `filter` |

#![cfg_attr(
    not(unix),
    expect(dead_code, reason = "most of it serves `esker worker`, which needs Unix")
)]

mod backlog;
mod connect;
mod consumer_requests;
mod consumers;
mod enqueue;
mod failures;
#[cfg(unix)]
mod filter;
mod link;
mod locks;
mod managing;
mod messages;
mod options;

#[cfg(unix)]
mod process;
#[cfg(unix)]
mod process_pool;
mod requests;
mod run;
mod schedules;
mod session;
mod setup;
mod status;
#[cfg(unix)]
mod stdio;
mod streams;
#[cfg(unix)]
mod supervisor;
mod write_buffer;

pub use crate::connect::serve;
#[cfg(unix)]
pub use crate::{filter::QueueFilter, process::Launch, supervisor::Supervisor};

/// The environment variable that is set in each process of a worker.
pub const WORKER: &str = "ESKER_WORKER";
