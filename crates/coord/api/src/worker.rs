//! What the engines store for workers: the registry, and the jobs that a worker has declined.

pub(crate) mod declined_job;
pub(crate) mod engine;
