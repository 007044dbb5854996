//! The loops that run on a store: workers (CQ-07, CQ-10, CO-02), runners of schedules (CD-02) and the renewal of
//! locks (CL-02). They run in simulated time, on an engine that fails or hangs when a test asks for it.

#![allow(clippy::unwrap_used)]

mod consumers;
mod endings;
mod error_hooks;
mod heartbeats;
mod held_locks;
mod isolation;
mod lock_guards;
mod locking;
mod lookahead;
mod lost_claims;
mod result_waits;
mod retry_warnings;
mod scheduling;
mod shared_places;
mod standby;
mod stepping;
mod stopping;
mod storage;
mod subscriptions;
mod time;
mod traits;
mod typed_tasks;
mod unanswered_stop;
mod wait_metric;
mod worker;
mod workflows;
mod working;
mod world;
