//! The plain lock, which its owner renews and releases explicitly (CL-01 to CL-04).
//!
//! The store counts whole seconds on its own clock, so this file keeps a cautious estimate of the expiry on the
//! process's clock. A [`Lease`] times the automatic renewals.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use esker_db_api::{Instant, LONGEST_SLEEP, random};

use super::lease::{Lease, LeaseTiming};
use crate::{Engine, Error, Name, Result, positive, renewable};

/// A lock that its owner holds until it expires or is released with [`release`](Self::release). Dropping this value
/// does not release the lock.
///
/// Most programs want [`Store::hold_lock`](crate::Store::hold_lock) instead, whose guard renews and releases its lock.
pub struct Lock {
    engine: Arc<dyn Engine>,
    pub(crate) name: Name,
    fence: i64,
    /// The ttl with which the lock was requested, in seconds.
    ttl: i64,
    /// The earliest moment at which the lock can expire unless it is renewed, by this process's clock.
    expires: Mutex<Instant>,
}

impl Lock {
    /// Wraps a lock that was requested at `asked`, and that had the time `left` until its expiry.
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        name: Name,
        fence: i64,
        ttl: i64,
        asked: Instant,
        left: Duration,
    ) -> Self {
        Self {
            engine,
            name,
            fence,
            ttl,
            expires: Mutex::new(expiry(asked, left)),
        }
    }

    /// The lock's name.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Returns the fencing token, a number that increases each time the lock is acquired (CL-03).
    ///
    /// Store it with your writes, so that you can reject a late write from an owner whose lock has expired.
    pub fn fence(&self) -> i64 {
        self.fence
    }

    /// Sets the lock to expire `ttl` seconds from now. Returns `false` if the lock is already lost (CL-02). `ttl`
    /// must be positive.
    ///
    /// Times are in whole seconds, so a lock can expire up to a second early.
    pub async fn renew(&self, ttl: i64) -> Result<bool> {
        positive("ttl", ttl)?;

        let asked = Instant::now();
        let held = self.engine.renew_lock(self.name.clone(), self.fence, ttl).await?;
        if held {
            *self.expires.lock().unwrap_or_else(PoisonError::into_inner) = expiry(asked, seconds(ttl));
        }
        Ok(held)
    }

    /// Returns the time left to stop the guarded work when [`keep`](Self::keep) returns an error: a third of the
    /// ttl, minus a fraction of a second for rounding.
    pub fn margin(ttl: i64) -> Duration {
        shortest(seconds(ttl)) / 3
    }

    /// Renews the lock three times every `ttl` seconds for as long as it is held. `ttl` must be at least 2.
    ///
    /// Run this concurrently with the guarded work, and stop that work when it returns. It returns `Ok` if the lock
    /// is lost, and an error if the store has been failing or unresponsive for too long. After an error, a third of
    /// the ttl remains before the lock expires: see [`margin`](Self::margin).
    pub async fn keep(&self, ttl: i64) -> Result<()> {
        renewable("ttl", ttl)?;
        self.keep_lease(&self.lease(ttl), ttl).await
    }

    /// Returns the lease with which [`keep_lease`](Self::keep_lease) renews the lock for `ttl`.
    pub(super) fn lease(&self, ttl: i64) -> Lease {
        let third = Self::margin(ttl);
        let timing = LeaseTiming {
            window: shortest(seconds(ttl)),
            margin: third,
            interval: third,
        };
        Lease::new(self.expires(), timing)
    }

    /// Renews the lock at the times that `lease` sets, and logs failed attempts. Returns as `keep` does.
    pub(super) async fn keep_lease(&self, lease: &Lease, ttl: i64) -> Result<()> {
        let failed = |error: &Error| {
            tracing::warn!(lock = %self.name, error = error.report(), "could not renew a lock; retrying");
        };
        lease.renew_until_lost(|| self.renew(ttl), failed).await
    }

    /// Returns `true` if a third of the ttl may have passed.
    pub(super) fn is_renewal_due(&self) -> bool {
        // At most two thirds are left. `expiry` cuts a huge ttl to `LONGEST_SLEEP`, so the threshold is cut too.
        // Otherwise such a lock would always be due.
        self.expires() - Instant::now() <= (Self::margin(self.ttl) * 2).min(LONGEST_SLEEP / 2)
    }

    fn expires(&self) -> Instant {
        *self.expires.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`keep`](Self::keep), with the ttl for which the lock was acquired (CL-04).
    pub async fn keep_alive(&self) -> Result<()> {
        self.keep(self.ttl).await
    }

    /// Releases the lock, and returns whether it was still held.
    pub async fn release(&self) -> Result<bool> {
        self.engine.release_lock(self.name.clone(), self.fence).await
    }
}

/// Returns an owner that no other call has. The process id helps an operator to find the holder.
pub(crate) fn unique_owner() -> String {
    format!(
        "process-{}-{:016x}",
        std::process::id(),
        random(|rng| rng.u64(..))
    )
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}

/// The shortest time that a lock with this ttl lasts. Times are whole seconds, so its first second may end at once.
fn shortest(window: Duration) -> Duration {
    window.saturating_sub(Duration::from_secs(1))
}

/// The earliest moment at which a lock expires that was requested at `asked`.
fn expiry(asked: Instant, window: Duration) -> Instant {
    asked + shortest(window).min(LONGEST_SLEEP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cl_02_a_lock_can_expire_a_second_before_its_ttl_ends() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        assert_eq!(Lock::margin(31), 10 * second);
        assert_eq!(expiry(now, seconds(31)), now + 30 * second);
        assert!(expiry(now, seconds(i64::MAX)) > now + 10_000 * second);
    }
}
