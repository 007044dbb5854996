//! The time of the next attempt to get a certificate. It is due once all of these have passed:
//!
//! - the time for the renewal;
//! - any pause that the authority demands, or that follows a new certificate;
//! - the wait for the authority's rate limits, which `rate_limits.rs` counts as token buckets;
//! - the back-off after a failure. This is the only one that an operator can skip.

use std::time::Duration;

use super::CertificateEntry;
use crate::tls::rate_limits::{
    ACCOUNTS, CONSECUTIVE_FAILURES, FAILED_VALIDATIONS, LOST_CERTIFICATES, ORDERS,
};

/// The back-off after each pair of failed validations (one with each type of challenge), in seconds.
const AFTER_VALIDATION: [i64; 5] = [120, 480, 1200, 2400, 3600];

/// The back-off after each other failure, such as a network that is not up yet, in seconds.
const AFTER_FAILURE: [i64; 6] = [5, 15, 60, 300, 900, 3600];

/// The tokens of `FAILED_VALIDATIONS` that an automatic attempt waits for. It uses two at most, which leaves
/// the rest for the operator's retries.
const AUTOMATIC_VALIDATION_TOKENS: i64 = 3;
/// The same reserve for `CONSECUTIVE_FAILURES`.
const AUTOMATIC_CONSECUTIVE_TOKENS: i64 = 100;

/// The most seconds before an open order is resumed.
const RESUME_WITHIN: i64 = 300;

/// The longest `Retry-After` that is obeyed.
const LONGEST_WAIT: Duration = Duration::from_hours(8 * 24);

/// The seconds by which the clocks of two nodes may differ.
const CLOCK_SKEW: i64 = 600;

/// Returns the pause that follows a failure, given the number of earlier failures. The last of `pauses` repeats.
fn back_off_seconds(pauses: &[i64], failures: usize) -> i64 {
    pauses[failures.min(pauses.len() - 1)]
}

impl CertificateEntry {
    /// The time of the next attempt.
    pub(in crate::tls) fn due_at(&self) -> i64 {
        self.allowed_at().max(self.back_off_ends_at)
    }

    /// The time from which the operator can cause an attempt.
    pub(in crate::tls) fn allowed_at(&self) -> i64 {
        self.renew_at.max(self.pause_ends_at).max(self.within_limits_at())
    }

    /// The time from which each rate limit has a token for a new order. Resuming an open order costs nothing.
    pub(in crate::tls) fn within_limits_at(&self) -> i64 {
        if self.order.is_some() {
            return 0;
        }
        [
            &ORDERS,
            &FAILED_VALIDATIONS,
            &CONSECUTIVE_FAILURES,
            &LOST_CERTIFICATES,
        ]
        .into_iter()
        .chain(self.account.is_none().then_some(&ACCOUNTS))
        .map(|limit| self.usage.available_at(limit, 1))
        .fold(0, i64::max)
    }

    /// Sets the time of the next automatic attempt from the number of attempts. An open order is resumed
    /// sooner.
    pub(super) fn back_off(&mut self, now: i64) {
        let seconds = back_off_seconds(&AFTER_FAILURE, self.attempts.saturating_sub(1));
        self.back_off_ends_at = if self.order.is_some() {
            now + seconds.min(RESUME_WITHIN)
        } else {
            self.back_off_ends_at.max(now + seconds)
        };
    }

    /// Makes the next automatic attempt wait for the back-off, and until both buckets have tokens to spare for the
    /// operator's retries. Call it before the failure is added to `failed_validations`.
    pub(super) fn back_off_after_validation(&mut self, now: i64) {
        let failed_pairs = self.failed_validations / 2;
        let earliest = now + back_off_seconds(&AFTER_VALIDATION, failed_pairs);
        let usage = &self.usage;
        self.back_off_ends_at = earliest
            .max(usage.available_at(&FAILED_VALIDATIONS, AUTOMATIC_VALIDATION_TOKENS))
            .max(usage.available_at(&CONSECUTIVE_FAILURES, AUTOMATIC_CONSECUTIVE_TOKENS));
    }

    /// Pauses for as long as the authority's `Retry-After` header demands.
    pub(in crate::tls) fn obey_retry_after(&mut self, wait: Duration, now: i64) {
        // `now` is rounded down, so the pause needs one more second.
        self.pause_ends_at = now + wait.min(LONGEST_WAIT).as_secs().cast_signed() + 1;
    }

    /// Moves the renewal into the window that the authority suggests (RFC 9773), and returns whether that changes it.
    pub(in crate::tls) fn renew_within(&mut self, start: i64, end: i64) -> bool {
        let moves = start <= end && !(start..=end).contains(&self.renew_at);
        if moves {
            self.renew_at = fastrand::i64(start..=end);
        }
        moves
    }

    /// True if the clock was set back after the entry was saved.
    pub(in crate::tls) fn is_ahead_of(&self, now: i64) -> bool {
        self.saved_at - now > CLOCK_SKEW
    }

    /// If the clock was set back, moves the entry's times back by as much, and returns `true`.
    pub(in crate::tls) fn follow_clock(&mut self, now: i64) -> bool {
        if !self.is_ahead_of(now) {
            return false;
        }

        let step = self.saved_at - now;
        self.saved_at = now;
        self.renew_at -= step;
        self.pause_ends_at -= step;
        self.back_off_ends_at -= step;
        self.usage.move_back(step);
        if let Some(order) = &mut self.order {
            order.progressed_at -= step;
        }
        true
    }
}
