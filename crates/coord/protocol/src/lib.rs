//! Internal to Esker.
//!
//! The worker protocol, through which programs in other languages run jobs and use a store (WORK-*).
//! `docs/reference/protocol.md` specifies it.
//!
//! This crate only supervises processes and translates messages. The runtime is in `esker-coord-runtime`.
//!
//! A *program* is the app at the other end of a connection. It sends *requests*, such as `enqueue`. Esker sends it
//! *runs*: each is one attempt of a job, or one batch of a consumer. During a run, the program makes *calls*, such as
//! `step` and `sleep`.
//!
//! | part | modules |
//! |---|---|
//! | the connection | `link`, `backlog`, `outbox`, `messages`, `options`, `stdio` |
//! | requests | `requests`, and for each topic `enqueue`, `managing`, `schedules`, `status`, `streams`, `locks`, `setup` |
//! | runs | `run` for jobs, `consumers` for batches, `failures` for the reports of both |
//! | `esker worker` | `supervisor`, `process_pool`, `process`, `filter` |

#![cfg_attr(
    not(unix),
    expect(dead_code, reason = "most of it serves `esker worker`, which needs Unix")
)]

mod backlog;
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
mod outbox;
#[cfg(unix)]
mod process;
#[cfg(unix)]
mod process_pool;
mod requests;
mod run;
mod schedules;
mod setup;
mod status;
#[cfg(unix)]
mod stdio;
mod streams;
#[cfg(unix)]
mod supervisor;

pub use crate::requests::serve;
#[cfg(unix)]
pub use crate::{filter::QueueFilter, process::Launch, supervisor::Supervisor};

/// The environment variable that is set in each process of a worker.
pub const WORKER: &str = "ESKER_WORKER";
