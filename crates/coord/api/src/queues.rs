//! Jobs, their options and their claims (CQ-*).
//!
//! - `new_job.rs`, `checked_job.rs` and `job.rs`: a job before, during and after its enqueue. `job_options.rs` validates it.
//! - `settings.rs`: queue settings. `gate.rs` applies them, and decides how many jobs a claim gets.
//! - `exchange.rs` and `claim_end.rs`: how a worker's claims begin and end. `poll.rs`: whether a claim has work.
//! - `isolation.rs`: which jobs must run alone after a crash.

pub(crate) mod absence;
pub(crate) mod backoff;
pub(crate) mod checked_job;
pub(crate) mod claim_end;
pub(crate) mod declared;
pub(crate) mod engine;
pub(crate) mod exchange;
pub(crate) mod gate;
pub(crate) mod idempotency;
pub(crate) mod isolation;
pub(crate) mod job;
pub(crate) mod job_keys;
pub(crate) mod job_options;
pub(crate) mod journal;
pub(crate) mod keyed;
pub mod last_error;
pub(crate) mod listing;
pub(crate) mod new_job;
pub(crate) mod options;
pub(crate) mod owners;
pub(crate) mod poll;
pub(crate) mod query;
pub(crate) mod serialize;
pub(crate) mod settings;
pub(crate) mod settings_column;
#[cfg(feature = "opentelemetry")]
pub mod telemetry;
