//! The leader's attempts to get a certificate: when they begin, and how they retry (RELAY-132, 133, 189, 191).
//!
//! An *attempt* tries to get one certificate. It may place several *orders* at the authority, and resumes each
//! after brief failures. `protocol.rs` has the steps of one order. All progress is stored, so a new leader
//! continues where the last one stopped.
//!
//! The *leader* is the one node that orders for all that share a store. The *authority* issues certificates
//! over ACME. It first checks that the relay controls its host, with a *challenge* of the type TLS-ALPN-01 or
//! HTTP-01. The *entry* is the stored progress, and also computes when the next attempt is due. That time covers the
//! renewal, the back-off after a failure, and the authority's rate limits.
//!
//! A parameter named `present` is the stored certificate that the new one will replace, if there is one.

mod protocol;
mod transport;

use std::{sync::Arc, time::Duration};

use esker_db_api::Backoff;
use esker_external::{HttpClient, RetryPolicy};
use instant_acme::CertificateIdentifier;
use tokio::time::{Instant, sleep};

use self::protocol::OrderOutcome;
use super::{
    Authority, Identity, RECHECK_SECS,
    certificate::Certificate,
    failure::{FailureCause, OrderFailure},
    state::CertificateEntry,
};
use crate::{node::Node, services::ServiceError, text::duration};

/// How long a request may make no progress. It is long, because an authority may sign the certificate before it
/// answers.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The shortest pause between two requests for the *renewal window*: the time in which the authority would like the
/// certificate to be renewed (RFC 9773).
const ASK_SOONEST: Duration = Duration::from_mins(1);

/// The longest such pause.
const ASK_LATEST: Duration = Duration::from_hours(6);

/// The pause after such a request has met an outage.
const ASK_AFTER_OUTAGE: Duration = Duration::from_mins(10);

/// How often the leader looks for an operator's request to retry, after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new leader distrusts a clock that is behind the stored state. A machine without a hardware clock
/// boots in the past. Following that clock would end every pause as soon as the time is corrected.
const CLOCK_GRACE: Duration = Duration::from_mins(10);

/// The leader's state while it orders the certificates of one relay.
struct OrderClient {
    node: Arc<Node>,
    /// Holds the certificate that the relay serves in TLS handshakes.
    identity: Arc<Identity>,
    authority: Authority,
    client: HttpClient,
    /// The name under which the entry is stored, made of the authority and the host.
    key: String,
    /// The shared state, as it was last loaded or changed.
    entry: CertificateEntry,
}

/// Keeps the certificate valid for as long as this node is the leader. It returns only with an error.
pub(super) async fn run(
    node: Arc<Node>,
    identity: Arc<Identity>,
    authority: Authority,
) -> Result<(), ServiceError> {
    let policy = RetryPolicy {
        stall_timeout: STALL_TIMEOUT,
        ..RetryPolicy::default()
    };
    let mut orders = OrderClient {
        key: identity.key(&authority),
        client: HttpClient::new(authority.connector.clone(), policy),
        entry: CertificateEntry::default(),
        node,
        identity,
        authority,
    };
    let started = Instant::now();
    // The time of the next request for the authority's renewal window.
    let mut ask_at = started;

    loop {
        orders.entry = CertificateEntry::load(&orders.node, &orders.key).await?;
        let present = orders
            .entry
            .pem
            .as_deref()
            .and_then(|pem| Certificate::parse(pem).ok());
        // Without a readable certificate, the renewal is due at once.
        if present.is_none() {
            orders.entry.forget_certificate();
        }

        let now = orders.node.clock.now();
        let left = orders.entry.due_at() - now;
        // `left` is the number of seconds until the next attempt is due.
        if left <= 0 {
            Box::pin(orders.attempt(present.as_ref())).await?;
            ask_at = Instant::now();
        } else if orders.entry.is_ahead_of(now) && started.elapsed() < CLOCK_GRACE {
            // The entry was saved in this clock's future. Wait for the clock to be corrected.
            sleep(POLL_INTERVAL).await;
        } else if orders.entry.follow_clock(now) || orders.entry.note_interruption() {
            // The entry's times were moved back with the clock, or an interrupted attempt was noted as its
            // error.
            orders.save().await?;
        } else if orders.entry.is_ordering() {
            // An attempt has failed. Poll, because an operator may ask for an early retry.
            sleep(POLL_INTERVAL).await;
        } else if let Some(present) = present.filter(|_| ask_at <= Instant::now()) {
            // Nothing is due, so ask the authority whether the time of the renewal should move.
            let pause = orders.ask_about_renewal(&present).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "the authority has not said when to renew");
                if error.cause.is_transient() {
                    error.retry_after.unwrap_or(ASK_AFTER_OUTAGE)
                } else {
                    ASK_LATEST
                }
            });
            ask_at = Instant::now() + pause.clamp(ASK_SOONEST, ASK_LATEST);
        } else {
            // Sleep until the attempt is due, but reload the entry at least every `RECHECK_SECS`.
            sleep(Duration::from_secs(left.min(RECHECK_SECS).unsigned_abs())).await;
        }
    }
}

impl OrderClient {
    /// Returns the time in unix seconds. If the clock was set back, this also moves the entry's times back by as much,
    /// so that no pause grows longer.
    fn now(&mut self) -> i64 {
        let now = self.node.clock.now();
        self.entry.follow_clock(now);
        now
    }

    async fn save(&mut self) -> Result<(), OrderFailure> {
        let saved = self.entry.save(&self.node, &self.key).await;
        saved.map_err(|error| {
            OrderFailure::new(FailureCause::Store, format!("cannot store the order: {error}"))
        })
    }

    /// Returns `true` if the open or the next order uses HTTP-01, and `false` for TLS-ALPN-01.
    fn uses_http(&self) -> bool {
        self.authority.has_http_port && self.entry.prefers_http
    }

    /// Asks the authority when to renew, and stores the answer. Returns the time after which it wants to be
    /// asked again.
    async fn ask_about_renewal(&mut self, present: &Certificate) -> Result<Duration, OrderFailure> {
        let id = CertificateIdentifier::try_from(&present.leaf)
            .map_err(|why| OrderFailure::new(FailureCause::Other, why))?;
        let (info, pause) = self.account().await?.renewal_info(&id).await?;

        // Whatever the authority suggests, a tenth of the certificate's life must be left.
        let window = [info.suggested_window.start, info.suggested_window.end];
        let latest = present.not_after - (present.not_after - present.not_before) / 10;
        let [start, end] = window.map(|time| time.unix_timestamp().min(latest));
        if self.entry.renew_within(start, end) {
            self.save().await?;
        }
        Ok(pause)
    }

    /// Orders a certificate, and stores the result.
    async fn attempt(&mut self, present: Option<&Certificate>) -> Result<(), ServiceError> {
        let now = self.now();
        // Store the attempt as failed before it begins, so that a new leader also observes its back-off.
        self.entry.begin_attempt(now);
        self.save().await?;

        let ordered = self.order_with_fallback(present).await;
        let now = self.now();
        match ordered {
            Ok(new) => {
                // With a wrong clock, the certificate may not look valid yet. It is stored even so, and
                // `Identity::update` tries again to install it.
                if let Err(error) = self.identity.install(&new.pem) {
                    tracing::warn!(error, "cannot serve the new certificate yet; check the clock");
                }
                self.entry.succeed(new.pem, new.not_after - new.not_before, now);
            }
            Err(error) => {
                self.entry.fail(&error, now);
                let next = duration((self.entry.due_at() - now).max(0));
                let remedy = error
                    .cause
                    .remedy(&self.identity.url.host(), self.authority.has_http_port);
                tracing::error!(%error, remedy, "cannot get a certificate; trying again in {next}");
            }
        }

        // A new certificate must not be lost to an outage.
        let mut backoff = Backoff::default();
        while let Err(error) = self.save().await {
            tracing::warn!(%error, "cannot store the result of ordering a certificate; retrying");
            backoff.wait().await;
        }
        self.identity.update(&self.node).await
    }

    /// Finishes the order of an earlier attempt, then tries TLS-ALPN-01, and then HTTP-01. Each needs an order
    /// of its own, because one failed challenge invalidates an order (RFC 8555, section 7.1.6).
    async fn order_with_fallback(
        &mut self,
        present: Option<&Certificate>,
    ) -> Result<Certificate, OrderFailure> {
        let mut earlier_errors = String::new();
        let mut failure = loop {
            let is_resumed = self.entry.order_url().is_some();
            let used_http = self.uses_http();
            let failure = match self.order_with_retries(present).await {
                Ok(OrderOutcome::Issued(certificate)) => return Ok(certificate),
                Ok(OrderOutcome::Closed(failure)) => failure,
                Err(failure) => break failure,
            };

            // The order is closed. If its challenge has failed, the entry has switched to the other type. Another
            // order follows in two cases: the closed one was left over from an earlier attempt, or HTTP-01 is still
            // untried. `within_limits_at` is the time from which the rate limits allow that order.
            let has_fallback = !used_http && self.uses_http();
            let now = self.now();
            if !(is_resumed || has_fallback) || self.entry.within_limits_at() > now {
                break failure;
            }

            tracing::warn!(error = %failure, "an order of a certificate has failed; placing another");
            if is_resumed {
                // This attempt's own orders start with TLS-ALPN-01, if the rate limits leave room for both types.
                self.entry.choose_first_challenge(now);
            } else {
                earlier_errors = format!("{failure}; ");
            }
        };
        failure.message.insert_str(0, &earlier_errors);
        Err(failure)
    }

    /// Resumes one order after brief failures, which therefore never reach the health report.
    async fn order_with_retries(
        &mut self,
        present: Option<&Certificate>,
    ) -> Result<OrderOutcome, OrderFailure> {
        let mut retries = self.client.retries();
        loop {
            let failure = match Box::pin(self.advance(present)).await {
                Ok(outcome) => return Ok(outcome),
                Err(failure) => failure,
            };

            let now = self.now();
            if let Some(pause) = failure.retry_after {
                self.entry.obey_retry_after(pause, now);
                self.save().await?;
            }

            let may_succeed_later = match failure.cause {
                FailureCause::RateLimited => failure.retry_after.is_some(),
                // Any failure of an open order is worth a retry. The authority refuses a step that it has
                // carried out already, and resuming the order reads its actual status.
                cause => cause.is_transient() || self.entry.order_url().is_some(),
            };

            // `retries.wait` sleeps before the retry, or returns `false` to give up.
            if !may_succeed_later
                || self.entry.within_limits_at() > now
                || !retries.wait(failure.retry_after).await
            {
                return Err(failure);
            }
            tracing::debug!(error = %failure, "resuming the order of a certificate");
        }
    }
}
