//! Idempotency keys (CJ-32 to CJ-35). Such a key names a request: while a queue remembers it, another enqueue with that
//! key stores nothing, and returns the first job's id.
//!
//! Each engine has a table of keys. A row names its job, and has a flag `has_ended` and a time `due_at`:
//!
//! - Acknowledging the job as done sets the flag, and the key then expires at `due_at`.
//! - While the flag is unset, `due_at` is when a worker next checks whether the job still exists. If the job is gone,
//!   that worker sets the flag.
//!
//! So the code that cancels or purges jobs need not know about keys. At worst, it makes a key last longer.

use super::{extras::JobExtras, options::positive};
use crate::{Error, JobKeys, Name, Result};

/// How long a key outlives its job by default, in seconds. The engines' SQL repeats both constants.
const DEFAULT_TTL_S: i64 = 86_400;

/// The shortest time between two checks whether a key's job still exists, in seconds.
pub const MIN_KEY_CHECK_INTERVAL_S: i64 = 3600;

impl JobExtras {
    /// The idempotency key, and the seconds for which it outlives the job.
    pub fn idempotency(&self) -> Option<(&str, i64)> {
        let key = self.idempotency_key.as_deref()?;
        Some((key, self.idempotency_ttl_s.unwrap_or(DEFAULT_TTL_S)))
    }

    /// Validates the key and its TTL, and fills in the default TTL. A TTL without a key is dropped instead of refused,
    /// so that a task can set one for all of its jobs.
    pub(crate) fn check_idempotency(&mut self, keys: &JobKeys) -> Result<()> {
        if let Some(seconds) = self.idempotency_ttl_s {
            positive("idempotency_ttl_s", seconds)?;
        }
        self.idempotency_ttl_s = self.idempotency().map(|(_, seconds)| seconds);

        if keys.unique_key.is_some() {
            self.refuse_idempotency_key("a job cannot have both an idempotency key and a unique key")?;
        }
        self.idempotency_key.as_deref().map_or(Ok(()), Name::check_key)
    }

    /// Fails with this reason if the job has an idempotency key.
    pub(crate) fn refuse_idempotency_key(&self, reason: &str) -> Result<()> {
        match self.idempotency_key {
            Some(_) => Err(Error::InvalidOption {
                option: "idempotency_key",
                reason: reason.to_owned(),
            }),
            None => Ok(()),
        }
    }
}
