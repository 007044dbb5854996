//! What the nodes of a relay share about its certificate (RELAY-132, 133, 189 to 191).
//!
//! A [`CertificateEntry`] is stored as JSON, and records the certificate and the leader's attempts to renew it. An
//! *attempt* tries to get one certificate. It starts with [`begin_attempt`](CertificateEntry::begin_attempt), may place
//! several orders (`order.rs`), and ends with [`succeed`](CertificateEntry::succeed) or [`fail`](CertificateEntry::fail).
//! `schedule.rs` decides when the next one is due.
//!
//! Only the leader writes an entry. An operator asks for a retry by reloading or restarting any node, which stores that
//! request separately. All times are Unix seconds.

mod order;
mod part;
mod schedule;

use std::collections::BTreeMap;

use esker_events_api::Error;
use serde::{Deserialize, Serialize};

use self::order::OpenOrder;
pub(crate) use self::part::CertificateState;
use super::{
    failure::{FailureCause, OrderFailure},
    rate_limits::{CONSECUTIVE_FAILURES, FAILED_VALIDATIONS, RateLimitUsage},
};
use crate::node::Node;

/// The entries, by authority and host. Only the leader writes them.
const BLOB: &str = "relay.certificates";

/// The random id of the latest request to retry. Any node writes it.
const RETRY_BLOB: &str = "relay.certificates.retry";

/// The most seconds after a new certificate in which no other is ordered. Let's Encrypt allows five a week.
const AFTER_SUCCESS: i64 = 2 * 86_400;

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
    /// The validations that have failed since the last success.
    #[serde(rename = "validations")]
    failed_validations: usize,
    /// The attempts that have begun since the last success.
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

    /// True if a renewal should name the certificate that it replaces. Every second attempt does not, because
    /// some authorities refuse an unknown certificate with a 500, which looks like an outage.
    pub(super) fn names_predecessor(&self) -> bool {
        self.attempts % 2 == 1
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

    /// Marks an unfinished attempt as failed, and returns whether there was one. Call it only while no attempt is running.
    pub(super) fn note_interruption(&mut self) -> bool {
        let is_interrupted = self.last_attempt() == LastAttempt::Unfinished;
        if is_interrupted {
            self.error = Some("it was interrupted, for example by a restart".to_owned());
            self.cause = FailureCause::Other;
        }
        is_interrupted
    }

    /// Ends an attempt without a certificate. An open order is kept for the next attempt, unless it has timed out.
    pub(super) fn fail(&mut self, failure: &OrderFailure, now: i64) {
        self.close_order_if_stuck(failure.cause, now);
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

    /// Drops a certificate that cannot be read.
    pub(super) fn forget_certificate(&mut self) {
        self.pem = None;
        self.renew_at = 0;
    }
}

#[cfg(test)]
mod tests;
