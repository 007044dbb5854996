//! Takes a lock for a [`LockGuard`] (CL-08).
//!
//! Invariants:
//! - Each request has its own owner name, so that its cleanup cannot free another holder's lock.
//! - Until the guard exists, the request is responsible for freeing the lock. From then on, the guard is.

use std::time::Duration;

use esker_db_api::{Backoff, random};

use super::LockGuard;
use crate::{
    LocalName, Lock, Name, Result, Store, ceil_seconds,
    locks::{
        cleanup::CLEANUP_WAIT,
        lock::unique_owner,
        waiter::{OwnerKind, Waiter},
    },
    positive,
};

/// The shortest ttl that can be renewed. Times are whole seconds, so a ttl of 1 may expire at once.
const MIN_TTL: i64 = 2;

impl Store {
    /// Waits for a lock, and holds it until the guard is dropped (CL-08). This is the usual way to take a lock.
    ///
    /// Waiters get the lock in the order of their arrival, in all processes (CL-05). To give up, drop the future,
    /// for example with a timeout.
    ///
    /// If this process dies, the lock expires after `ttl`. That is rounded up to whole seconds, and to at least two.
    ///
    /// The call fails if its first request to the database does. Once it waits, it retries after transient failures.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime, which the renewal needs.
    pub async fn hold_lock(&self, name: &str, ttl: Duration) -> Result<LockGuard> {
        GuardRequest::new(self, Name::new(name)?, None, ttl)?.wait().await
    }

    /// Like [`hold_lock`](Self::hold_lock), but returns `None` if the lock is held. Use this to skip work that
    /// another holder is already doing.
    ///
    /// It takes a free lock even if others wait for it.
    pub async fn try_hold_lock(&self, name: &str, ttl: Duration) -> Result<Option<LockGuard>> {
        let mut request = GuardRequest::new(self, Name::new(name)?, None, ttl)?;
        request.take_if_free().await
    }
}

/// The steps of [`Store::hold_lock`], for any name and owner. Dropping this gives up (CL-07).
pub struct GuardRequest {
    /// Sends the requests. If it is dropped before `disable_cleanup`, it leaves the line and frees the lock.
    waiter: Waiter,
}

impl GuardRequest {
    /// Prepares a request. The name may be one that is reserved for Esker's own locks. `owner` names the holder, and
    /// gets a random suffix, because the cleanup of a request must not free the lock of another.
    pub fn new(store: &Store, name: Name, owner: Option<&str>, ttl: Duration) -> Result<Self> {
        let ttl = ceil_seconds(ttl);
        positive("ttl", ttl)?;

        let owner = owner.map_or_else(unique_owner, |owner| {
            format!("{owner}-{:016x}", random(|rng| rng.u64(..)))
        });
        let owner = LocalName::new(&owner)?;
        let waiter = Waiter::new(store, name, owner, ttl.max(MIN_TTL), OwnerKind::Unique);
        Ok(Self { waiter })
    }

    /// Takes the lock if it is free, without joining the line.
    pub async fn take_if_free(&mut self) -> Result<Option<LockGuard>> {
        // A guard that was just dropped may still be releasing the lock.
        let name = &self.waiter.request.name;
        self.waiter.store.cleanups.wait(Some(name), CLEANUP_WAIT).await;

        let lock = self.waiter.request_out_of_turn().await?;
        self.make_guard(lock).await
    }

    /// Takes the lock if it is free and nobody waits ahead. Otherwise it joins the line, and [`wait`](Self::wait)
    /// can follow.
    pub async fn take_or_join(&mut self) -> Result<Option<LockGuard>> {
        let lock = self.waiter.request().await?;
        self.make_guard(lock).await
    }

    /// Waits for the lock. Once the store has answered a first request, transient failures are retried.
    pub async fn wait(mut self) -> Result<LockGuard> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
        loop {
            // Wait until the lock may be free, unless this is the first request or the retry of a failed one.
            let is_retry = backoff.taken() > 0;
            if !is_retry && !self.waiter.request.is_first {
                self.waiter.pause().await?;
            }

            match self.take_or_join().await {
                Ok(Some(guard)) => return Ok(guard),
                Ok(None) => backoff.reset(),
                Err(error) if error.is_transient() && !self.waiter.request.is_first => {
                    if !is_retry {
                        tracing::warn!(
                            lock = %self.waiter.request.name,
                            error = error.report(),
                            "could not request a lock; retrying"
                        );
                    }
                    backoff.wait().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Wraps a lock that the waiter has taken. Returns `None` if there is none, or if it has expired already.
    async fn make_guard(&mut self, lock: Option<Lock>) -> Result<Option<LockGuard>> {
        let Some(lock) = lock else { return Ok(None) };

        // After a late or lost answer, little may be left of the ttl, so renew the lock before the caller relies on it.
        if lock.is_renewal_due() && !lock.renew(self.waiter.request.ttl).await? {
            return Ok(None);
        }

        let guard = LockGuard::new(lock, &self.waiter);
        self.waiter.disable_cleanup();
        Ok(Some(guard))
    }
}
