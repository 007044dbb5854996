//! The worker protocol, through which programs in other languages run jobs and use a store (WORK-*). `docs/protocol.md` specifies it.

mod link;
mod messages;
mod options;
#[cfg(unix)]
mod pool;
mod requests;
mod run;

pub(crate) use link::Link;
#[cfg(unix)]
pub(crate) use pool::Pools;
pub(crate) use requests::Session;
