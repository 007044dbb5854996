//! Internal to Esker.
//!
//! The worker protocol, through which programs in other languages run jobs and use a store (WORK-*). `docs/reference/protocol.md` specifies it.
//!
//! This crate only supervises processes and translates messages. The runtime is in `esker-coord-api`.

#![cfg_attr(
    not(unix),
    expect(dead_code, reason = "most of it serves `esker worker`, which needs Unix")
)]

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
mod setup;
mod status;
#[cfg(unix)]
mod stdio;
mod streams;
#[cfg(unix)]
mod supervisor;

/// For the program `esker` only. It can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::requests::serve;
    #[cfg(unix)]
    pub use crate::{filter::QueueFilter, process::Launch, supervisor::Supervisor};

    /// The variable that the processes of a worker have.
    pub const WORKER: &str = "ESKER_WORKER";
}
