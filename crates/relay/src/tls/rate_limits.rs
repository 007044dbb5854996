//! Token buckets that keep the relay within <https://letsencrypt.org/docs/rate-limits/> (RELAY-190).
//!
//! A bucket is stored as one number: the time at which it is full again. Spending a token moves that time ahead
//! by `refill_secs`, so the bucket lacks one token for each `refill_secs` that remain until then.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The size of a token bucket, and the seconds in which it regains one token.
pub(super) struct RateLimit {
    /// The bucket's key in the store.
    name: &'static str,
    capacity: i64,
    refill_secs: i64,
}

/// New accounts. In each of these limits, the numbers are the capacity and the minutes in which one token
/// returns.
pub(super) const ACCOUNTS: RateLimit = RateLimit::new("accounts", 10, 18);
/// New orders of a certificate. Let's Encrypt allows three times as many.
pub(super) const ORDERS: RateLimit = RateLimit::new("orders", 100, 2);
/// Failed attempts to prove that the relay controls its host.
pub(super) const FAILED_VALIDATIONS: RateLimit = RateLimit::new("failed_validations", 5, 12);
/// Failed validations without a success between them. After 1,152, Let's Encrypt blocks the host until its
/// operator lifts the block by hand.
pub(super) const CONSECUTIVE_FAILURES: RateLimit = RateLimit::new("consecutive_failures", 1000, 24 * 60);
/// Certificates that may have been issued, but never arrived in a usable form. Let's Encrypt allows five
/// certificates a week, and the one in use counts too, which leaves four.
pub(super) const LOST_CERTIFICATES: RateLimit = RateLimit::new("lost_certificates", 4, 34 * 60);

impl RateLimit {
    const fn new(name: &'static str, capacity: i64, refill_minutes: i64) -> Self {
        Self {
            name,
            capacity,
            // The extra second makes up for times that are rounded down.
            refill_secs: refill_minutes * 60 + 1,
        }
    }
}

/// The time at which each bucket is full again.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct RateLimitUsage(BTreeMap<String, i64>);

impl RateLimitUsage {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The time from which a bucket has this many tokens.
    pub(super) fn available_at(&self, limit: &RateLimit, tokens: i64) -> i64 {
        let full_at = self.0.get(limit.name);
        full_at.map_or(0, |full_at| {
            full_at - (limit.capacity - tokens) * limit.refill_secs
        })
    }

    pub(super) fn spend(&mut self, limit: &RateLimit, tokens: i64, now: i64) {
        let full_at = self.0.entry(limit.name.to_owned()).or_insert(now);
        *full_at = now.max(*full_at) + tokens * limit.refill_secs;
    }

    /// Returns the token of a request that had no effect.
    pub(super) fn refund(&mut self, limit: &RateLimit) {
        if let Some(full_at) = self.0.get_mut(limit.name) {
            *full_at -= limit.refill_secs;
        }
    }

    /// Follows a clock that was set back.
    pub(super) fn move_back(&mut self, seconds: i64) {
        for full_at in self.0.values_mut() {
            *full_at -= seconds;
        }
    }
}
