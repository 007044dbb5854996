//! The handles of queues, outboxes and tasks (CQ-*, CO-*).

pub(crate) mod job_handle;
pub(crate) mod journal;
pub(crate) mod keyed;
pub(crate) mod listing;
pub(crate) mod outbox;
pub(crate) mod outcome;
pub(crate) mod queue;
pub(crate) mod settings;
pub(crate) mod task;
