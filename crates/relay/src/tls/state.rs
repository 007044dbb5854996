//! What the nodes of a relay share about its certificate, and the time of the next order (RELAY-132, 133, 189 to 191).
//!
//! The next attempt is due once all of these have passed:
//!
//! - the time for the renewal;
//! - any pause that the authority demands, or that follows a new certificate;
//! - the wait for the authority's rate limits, which `rate_limits.rs` counts as token buckets;
//! - the back-off after a failure. This is the only one that an operator can skip.
//!
//! An *attempt* tries to get one certificate, and may place several orders. [`LastAttempt`] says how it has ended. An
//! order passes through the [`OrderStage`]s. Then the authority issues the certificate ([`CertificateEntry::succeed`]),
//! or the order is dropped ([`CertificateEntry::close_order`]).
//!
//! An operator asks for a retry by reloading or restarting any node. All times are Unix seconds.

mod part;

use std::{collections::BTreeMap, time::Duration};

use esker_events_api::Error;
use serde::{Deserialize, Serialize};

pub(crate) use self::part::CertificateState;
use super::{
    failure::{FailureCause, OrderFailure},
    rate_limits::{
        ACCOUNTS, CONSECUTIVE_FAILURES, FAILED_VALIDATIONS, LOST_CERTIFICATES, ORDERS, RateLimitUsage,
    },
};
use crate::node::Node;

/// The entries, by authority and host. Only the leader writes them.
const BLOB: &str = "relay.certificates";

/// The random id of the latest request to retry. Any node writes it.
const RETRY_BLOB: &str = "relay.certificates.retry";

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

/// The seconds without progress after which an order is given up. An error that looks like an outage may
/// concern only this order.
const ORDER_TIMEOUT: i64 = 3600;

/// Replaces `ORDER_TIMEOUT` during an outage if the order has its key, because the certificate may have been issued.
const FINALIZED_ORDER_TIMEOUT: i64 = 86_400;

/// The longest `Retry-After` that is obeyed.
const LONGEST_WAIT: Duration = Duration::from_hours(8 * 24);

/// The most seconds after a new certificate in which no other is ordered. Let's Encrypt allows five a week.
const AFTER_SUCCESS: i64 = 2 * 86_400;

/// The seconds by which the clocks of two nodes may differ.
const CLOCK_SKEW: i64 = 600;

/// The entries by a name that is made of the authority and the host.
type Entries = BTreeMap<String, CertificateEntry>;

/// The stored state of one host's certificate at one authority.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CertificateEntry {
    /// The credentials of the account.
    pub(super) account: Option<serde_json::Value>,
    /// The certificate chain and its private key.
    pub(super) pem: Option<String>,
    pub(super) challenge: Option<Challenge>,
    /// The reason why the last attempt has failed.
    pub(super) error: Option<String>,
    /// The category of `error`.
    pub(super) cause: FailureCause,
    order: Option<OpenOrder>,
    /// True if HTTP-01 is the challenge of the open order, or of the next one.
    pub(super) prefers_http: bool,
    /// The tokens that are spent of each rate limit.
    pub(super) usage: RateLimitUsage,
    /// Counted since the last success, like `attempts`.
    #[serde(rename = "validations")]
    failed_validations: usize,
    attempts: usize,
    /// The time at which the certificate should be replaced.
    renew_at: i64,
    /// Nobody can skip this pause, which follows `Retry-After` or a new certificate.
    #[serde(rename = "not_before")]
    pause_ends_at: i64,
    /// The operator can skip the back-off.
    #[serde(rename = "retry_at")]
    back_off_ends_at: i64,
    /// The id of the last request to retry that was applied.
    retry_request: u64,
    /// The time of the last save. It reveals a clock that was set back, and decides which of two copies is
    /// newer.
    saved_at: i64,
}

/// An order that any leader can resume.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct OpenOrder {
    url: String,
    /// The certificate's private key as PEM, once the host is validated.
    key: Option<String>,
    /// The time at which the order was placed, or got its key.
    progressed_at: i64,
}

/// How far the open order has come. The stages follow each other in this order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OrderStage {
    /// There is no order, or it has no challenge yet.
    Unchallenged,
    /// The authority may be checking the challenge.
    Validating,
    /// The validation has passed, and the order has its private key. The certificate may have been issued.
    Finalizing,
}

/// The result of the latest attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LastAttempt {
    /// It has brought a certificate, or there has been no attempt.
    Succeeded,
    /// It has no result. Unless it is still running, it was interrupted, as by a restart.
    Unfinished,
    Failed,
}

/// An open challenge, which any node may be asked to answer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Challenge {
    /// The authority's identifier of the challenge. It is unrelated to the tokens of rate limits.
    pub(super) token: String,
    /// The proof that the authority expects from the host.
    #[serde(rename = "answer")]
    pub(super) key_authorization: String,
}

/// Returns the pause that follows a failure, given the number of earlier failures. The last of `pauses` repeats.
fn back_off_seconds(pauses: &[i64], failures: usize) -> i64 {
    pauses[failures.min(pauses.len() - 1)]
}

impl CertificateEntry {
    /// Reads an entry, and applies a new request to retry. All nodes thus see its effect before the leader acts on it.
    pub(super) async fn load(node: &Node, name: &str) -> Result<Self, Error> {
        let mut entries: Entries = node.blob(BLOB).await?.unwrap_or_default();
        let mut entry = entries.remove(name).unwrap_or_default();
        entry.estimate_missing_usage();
        if let Some(request) = node.blob::<u64>(RETRY_BLOB).await? {
            entry.apply_retry_request(request, node.clock.now());
        }
        Ok(entry)
    }

    /// Fills `usage` for an entry of version 0.1.1, which stored only the number of failed validations. That
    /// version's pauses never left more than three tokens in use.
    fn estimate_missing_usage(&mut self) {
        if self.failed_validations > 0 && self.usage.is_empty() {
            let failures = i64::try_from(self.failed_validations).unwrap_or(i64::MAX);
            self.usage
                .spend(&FAILED_VALIDATIONS, failures.min(3), self.saved_at);
            // Two of this bucket's 1,000 tokens remain, so that the operator can retry.
            self.usage
                .spend(&CONSECUTIVE_FAILURES, failures.min(998), self.saved_at);
        }
    }

    /// Asks the leader to skip the back-off. Returns the seconds until the attempt, or `None` if there is
    /// nothing to retry.
    pub(super) async fn request_retry(node: &Node, name: &str) -> Result<Option<i64>, Error> {
        let entry = Self::load(node, name).await?;
        if entry.last_attempt() == LastAttempt::Succeeded {
            return Ok(None);
        }
        node.save_blob(RETRY_BLOB, &fastrand::u64(1..)).await?;
        Ok(Some((entry.allowed_at() - node.clock.now()).max(0)))
    }

    /// Ends the back-off, unless the request with this id was applied before.
    fn apply_retry_request(&mut self, request: u64, now: i64) {
        if self.retry_request == request {
            return;
        }
        self.retry_request = request;
        self.back_off_ends_at = 0;
        if self.due_at() <= now {
            // `esker init --start` must not mistake the old error for the result of its restart.
            self.error = None;
        }
    }

    /// Stores the entry, and keeps those of other hosts and authorities. It first corrects the entry's times if the
    /// clock was set back.
    pub(super) async fn save(&mut self, node: &Node, name: &str) -> Result<(), Error> {
        let now = node.clock.now();
        self.follow_clock(now);
        self.saved_at = now;
        let mut entries: Entries = node.blob(BLOB).await?.unwrap_or_default();
        entries.insert(name.to_owned(), self.clone());
        node.save_blob(BLOB, &entries).await
    }

    pub(super) fn last_attempt(&self) -> LastAttempt {
        if self.attempts == 0 {
            LastAttempt::Succeeded
        } else if self.error.is_none() {
            LastAttempt::Unfinished
        } else {
            LastAttempt::Failed
        }
    }

    fn order_stage(&self) -> OrderStage {
        if self.order_key().is_some() {
            OrderStage::Finalizing
        } else if self.challenge.is_some() {
            OrderStage::Validating
        } else {
            OrderStage::Unchallenged
        }
    }

    /// True if a renewal should name the certificate that it replaces. Every second attempt does not, because
    /// some authorities refuse an unknown certificate with a 500, which looks like an outage.
    pub(super) fn names_predecessor(&self) -> bool {
        self.attempts % 2 == 1
    }

    /// The time of the next attempt.
    pub(super) fn due_at(&self) -> i64 {
        self.allowed_at().max(self.back_off_ends_at)
    }

    /// The time from which the operator can cause an attempt.
    pub(super) fn allowed_at(&self) -> i64 {
        self.renew_at.max(self.pause_ends_at).max(self.within_limits_at())
    }

    /// The time from which each rate limit has a token for a new order. Resuming an open order costs nothing.
    pub(super) fn within_limits_at(&self) -> i64 {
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

    /// True if the clock was set back after the entry was saved.
    pub(super) fn is_ahead_of(&self, now: i64) -> bool {
        self.saved_at - now > CLOCK_SKEW
    }

    /// If the clock was set back, moves the entry's times back by as much, and returns `true`.
    pub(super) fn follow_clock(&mut self, now: i64) -> bool {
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

    /// Counts an attempt as failed before it begins, so that a change of leader does not hurry the next one.
    pub(super) fn begin_attempt(&mut self, now: i64) {
        self.attempts += 1;
        self.back_off(now);
        if self.order.is_none() {
            self.challenge = None;
            self.choose_first_challenge(now);
        }
    }

    /// TLS-ALPN-01 goes first. While the limits allow only one validation at a time, the two challenges alternate.
    pub(super) fn choose_first_challenge(&mut self, now: i64) {
        let limits = [&FAILED_VALIDATIONS, &CONSECUTIVE_FAILURES];
        let can_try_both = limits
            .iter()
            .all(|limit| self.usage.available_at(limit, 2) <= now);
        // Otherwise the type stays as the last failed validation has switched it.
        if can_try_both {
            self.prefers_http = false;
        }
    }

    /// Sets the time of the next automatic attempt from the number of attempts. An open order is resumed
    /// sooner.
    fn back_off(&mut self, now: i64) {
        let seconds = back_off_seconds(&AFTER_FAILURE, self.attempts.saturating_sub(1));
        self.back_off_ends_at = if self.order.is_some() {
            now + seconds.min(RESUME_WITHIN)
        } else {
            self.back_off_ends_at.max(now + seconds)
        };
    }

    /// Records an order that was just placed, with its URL at the authority.
    pub(super) fn open_order(&mut self, url: String, now: i64) {
        self.order = Some(OpenOrder {
            url,
            key: None,
            progressed_at: now,
        });
        self.back_off(now);
    }

    pub(super) fn order_url(&self) -> Option<String> {
        self.order.as_ref().map(|order| order.url.clone())
    }

    pub(super) fn order_key(&self) -> Option<&str> {
        self.order.as_ref()?.key.as_deref()
    }

    /// Records the certificate's private key, once the validation has passed.
    pub(super) fn set_order_key(&mut self, key: String, now: i64) {
        if let Some(order) = &mut self.order {
            order.key = Some(key);
            order.progressed_at = now;
        }
    }

    /// Notes that the authority has refused the order. A finalizing order has then neither failed a validation nor lost
    /// a certificate, so it returns to the stage that counts against no limit.
    pub(super) fn note_rejection(&mut self) {
        if self.order_stage() == OrderStage::Finalizing
            && let Some(order) = &mut self.order
        {
            order.key = None;
            self.challenge = None;
        }
    }

    /// Drops the order, and counts what it has cost. No new order is placed before this, so a crash cannot hide
    /// a failure.
    pub(super) fn close_order(&mut self, now: i64) {
        match self.order_stage() {
            OrderStage::Unchallenged => {}
            OrderStage::Validating => self.count_failed_validation(now),
            OrderStage::Finalizing => self.usage.spend(&LOST_CERTIFICATES, 1, now),
        }
        self.order = None;
        self.challenge = None;
    }

    /// Spends the tokens of a failed validation, backs off, and switches to the other type of challenge.
    fn count_failed_validation(&mut self, now: i64) {
        self.usage.spend(&FAILED_VALIDATIONS, 1, now);
        self.usage.spend(&CONSECUTIVE_FAILURES, 1, now);

        // The next automatic attempt waits for the back-off, and until both buckets have tokens to spare for the
        // operator's retries.
        let earliest = now + back_off_seconds(&AFTER_VALIDATION, self.failed_validations / 2);
        self.back_off_ends_at = earliest
            .max(
                self.usage
                    .available_at(&FAILED_VALIDATIONS, AUTOMATIC_VALIDATION_TOKENS),
            )
            .max(
                self.usage
                    .available_at(&CONSECUTIVE_FAILURES, AUTOMATIC_CONSECUTIVE_TOKENS),
            );
        self.failed_validations += 1;
        self.prefers_http = !self.prefers_http;
    }

    /// Marks an unfinished attempt as failed, and returns whether there was one. Call it only while no attempt is running.
    pub(super) fn note_interruption(&mut self) -> bool {
        let is_interrupted = self.last_attempt() == LastAttempt::Unfinished;
        if is_interrupted {
            self.error = Some("it was interrupted, for example by a restart".to_owned());
            self.cause = FailureCause::Other;
        }
        is_interrupted
    }

    /// Pauses for as long as the authority's `Retry-After` header demands.
    pub(super) fn obey_retry_after(&mut self, wait: Duration, now: i64) {
        // `now` is rounded down, so the pause needs one more second.
        self.pause_ends_at = now + wait.min(LONGEST_WAIT).as_secs().cast_signed() + 1;
    }

    /// Ends an attempt without a certificate. An open order is kept for the next attempt, unless it has timed out.
    pub(super) fn fail(&mut self, failure: &OrderFailure, now: i64) {
        let timeout = if self.order_stage() == OrderStage::Finalizing && failure.cause.is_transient() {
            FINALIZED_ORDER_TIMEOUT
        } else {
            ORDER_TIMEOUT
        };
        let is_stuck = self
            .order
            .as_ref()
            .is_some_and(|order| now - order.progressed_at >= timeout);
        if is_stuck {
            // An authority can refuse to sign for these reasons without making the order invalid.
            if matches!(
                failure.cause,
                FailureCause::Caa | FailureCause::Dns | FailureCause::RejectedName
            ) {
                self.note_rejection();
            }
            self.close_order(now);
        }
        self.error = Some(failure.message.clone());
        self.cause = failure.cause;
        self.back_off(now);
    }

    /// Takes a new certificate, which is valid for `lifetime` seconds, and resets the failures. Its age counts from the
    /// relay's request, so a wrong clock does not make it look old.
    pub(super) fn succeed(&mut self, pem: String, lifetime: i64, now: i64) {
        let requested_at = self.order.as_ref().map_or(now, |order| order.progressed_at);
        // The renewal is due after two thirds of the lifetime, less a random part of up to a thirtieth that
        // spreads the renewals. No order is placed in the first quarter of the lifetime, up to `AFTER_SUCCESS`.
        *self = Self {
            account: self.account.take(),
            retry_request: self.retry_request,
            pem: Some(pem),
            renew_at: requested_at + lifetime * 2 / 3 - fastrand::i64(0..=lifetime.max(0) / 30),
            pause_ends_at: requested_at + (lifetime / 4).clamp(1, AFTER_SUCCESS),
            ..Self::default()
        };
    }

    /// Moves the renewal into the window that the authority suggests (RFC 9773), and returns whether that changes it.
    pub(super) fn renew_within(&mut self, start: i64, end: i64) -> bool {
        let moves = start <= end && !(start..=end).contains(&self.renew_at);
        if moves {
            self.renew_at = fastrand::i64(start..=end);
        }
        moves
    }

    /// Drops a certificate that cannot be read.
    pub(super) fn forget_certificate(&mut self) {
        self.pem = None;
        self.renew_at = 0;
    }
}

#[cfg(test)]
mod tests;
