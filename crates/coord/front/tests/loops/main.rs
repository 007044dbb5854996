//! The loops that run on a store: workers (CQ-07, CQ-10, CO-02), runners of schedules (CD-02) and the renewal of
//! locks (CL-02). They run on an engine that fails or hangs when a test asks for it.

#![allow(clippy::unwrap_used)]

mod heartbeats;
mod locking;
mod scheduling;
mod scripted;
mod stepping;
mod stopping;
mod storage;
mod traits;
mod worker;
mod workflows;
mod working;
mod world;
