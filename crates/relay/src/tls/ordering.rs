//! The leader's attempts to get a certificate: when they begin, and how they retry (RELAY-132, 133, 189, 191).
//!
//! [`keep_valid`] reloads the stored [`CertificateEntry`] in a loop, and takes the [`NextStep`] that follows from it.
//! An attempt may place several orders, and resumes each after brief failures. `protocol.rs` has the steps of one
//! order. All progress is stored, so a new leader continues where the last one stopped.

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

/// The pauses between two requests for the *renewal window*: the time in which the authority would like the certificate
/// to be renewed (RFC 9773).
const WINDOW_PAUSE_MIN: Duration = Duration::from_mins(1);

const WINDOW_PAUSE_MAX: Duration = Duration::from_hours(6);

const WINDOW_PAUSE_AFTER_OUTAGE: Duration = Duration::from_mins(10);

/// How often the leader looks for an operator's request to retry, after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new leader distrusts a clock that is behind the stored state. A machine without a hardware clock
/// boots in the past. Following that clock would end every pause as soon as the time is corrected.
const CLOCK_GRACE: Duration = Duration::from_mins(10);

/// The leader's state while it orders the certificates of one relay.
struct OrderClient {
    node: Arc<Node>,
    identity: Arc<Identity>,
    authority: Authority,
    client: HttpClient,
    entry_name: String,
    /// The shared state, as it was last loaded or changed.
    entry: CertificateEntry,
}

/// What the leader does next. The first variant that applies wins.
enum NextStep<'c> {
    /// An attempt is due.
    Attempt,
    /// The entry was saved in this clock's future, and [`CLOCK_GRACE`] is not over.
    AwaitClock,
    /// The clock was set back for good, so the entry's times move back too.
    FollowClock,
    /// An attempt has ended without a result, which becomes its error.
    NoteInterruption,
    /// An attempt has failed, and an operator may ask for an early retry.
    AwaitRetry,
    /// It is time to ask the authority whether the renewal of this certificate should move.
    AskForWindow(&'c Certificate),
    /// Nothing is due before the entry is reloaded.
    Sleep(Duration),
}

impl<'c> NextStep<'c> {
    fn of(
        entry: &CertificateEntry,
        now: i64,
        leading_since: Instant,
        current: Option<&'c Certificate>,
        ask_for_window_at: Instant,
    ) -> Self {
        let due_in_secs = entry.due_at() - now;
        if due_in_secs <= 0 {
            Self::Attempt
        } else if entry.is_ahead_of(now) && leading_since.elapsed() < CLOCK_GRACE {
            Self::AwaitClock
        } else if entry.is_ahead_of(now) {
            Self::FollowClock
        } else if entry.is_interrupted() {
            Self::NoteInterruption
        } else if entry.is_ordering() {
            Self::AwaitRetry
        } else if let Some(current) = current.filter(|_| ask_for_window_at <= Instant::now()) {
            Self::AskForWindow(current)
        } else {
            Self::Sleep(Duration::from_secs(due_in_secs.min(RECHECK_SECS).unsigned_abs()))
        }
    }
}

/// Keeps the certificate valid for as long as this node is the leader. It returns only with an error.
pub(super) async fn keep_valid(
    node: Arc<Node>,
    identity: Arc<Identity>,
    authority: Authority,
) -> Result<(), ServiceError> {
    let policy = RetryPolicy {
        stall_timeout: STALL_TIMEOUT,
        ..RetryPolicy::default()
    };
    let mut orders = OrderClient {
        entry_name: identity.entry_name(&authority),
        client: HttpClient::new(authority.connector.clone(), policy),
        entry: CertificateEntry::default(),
        node,
        identity,
        authority,
    };
    let leading_since = Instant::now();
    let mut ask_for_window_at = leading_since;

    loop {
        orders.entry = CertificateEntry::load(&orders.node, &orders.entry_name).await?;
        let current = orders
            .entry
            .pem
            .as_deref()
            .and_then(|pem| Certificate::parse(pem).ok());
        // Without a readable certificate, the renewal is due at once.
        if current.is_none() {
            orders.entry.forget_certificate();
        }

        let now = orders.node.clock.now();
        match NextStep::of(
            &orders.entry,
            now,
            leading_since,
            current.as_ref(),
            ask_for_window_at,
        ) {
            NextStep::Attempt => {
                Box::pin(orders.attempt(current.as_ref())).await?;
                ask_for_window_at = Instant::now();
            }
            NextStep::AwaitClock | NextStep::AwaitRetry => sleep(POLL_INTERVAL).await,
            NextStep::FollowClock => {
                orders.entry.follow_clock(now);
                orders.save().await?;
            }
            NextStep::NoteInterruption => {
                orders.entry.note_interruption();
                orders.save().await?;
            }
            NextStep::AskForWindow(current) => {
                let pause = orders.ask_for_window(current).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "the authority has not said when to renew");
                    if error.cause.is_transient() {
                        error.retry_after.unwrap_or(WINDOW_PAUSE_AFTER_OUTAGE)
                    } else {
                        WINDOW_PAUSE_MAX
                    }
                });
                ask_for_window_at = Instant::now() + pause.clamp(WINDOW_PAUSE_MIN, WINDOW_PAUSE_MAX);
            }
            NextStep::Sleep(pause) => sleep(pause).await,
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
        let saved = self.entry.save(&self.node, &self.entry_name).await;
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
    async fn ask_for_window(&mut self, current: &Certificate) -> Result<Duration, OrderFailure> {
        let id = CertificateIdentifier::try_from(&current.leaf)
            .map_err(|why| OrderFailure::new(FailureCause::Other, why))?;
        let (info, pause) = self.account().await?.renewal_info(&id).await?;

        // Whatever the authority suggests, a tenth of the certificate's life must be left.
        let window = [info.suggested_window.start, info.suggested_window.end];
        let latest = current.not_after - (current.not_after - current.not_before) / 10;
        let [start, end] = window.map(|time| time.unix_timestamp().min(latest));
        if self.entry.renew_within(start, end) {
            self.save().await?;
        }
        Ok(pause)
    }

    /// Orders a certificate, and stores the result.
    async fn attempt(&mut self, current: Option<&Certificate>) -> Result<(), ServiceError> {
        let now = self.now();
        // Store the attempt as failed before it begins, so that a new leader also observes its back-off.
        self.entry.begin_attempt(now);
        self.save().await?;

        let ordered = self.order_with_fallback(current).await;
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
        current: Option<&Certificate>,
    ) -> Result<Certificate, OrderFailure> {
        let mut earlier_errors = String::new();
        let mut failure = loop {
            let is_resumed = self.entry.order_url().is_some();
            let used_http = self.uses_http();
            let failure = match self.order_with_retries(current).await {
                Ok(OrderOutcome::Issued(certificate)) => return Ok(certificate),
                Ok(OrderOutcome::Closed(failure)) => failure,
                Err(failure) => break failure,
            };

            // The order is closed. If its challenge has failed, the entry has switched to the other type. Another
            // order follows in two cases: the closed one was left over from an earlier attempt, or HTTP-01 is still
            // untried.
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
        current: Option<&Certificate>,
    ) -> Result<OrderOutcome, OrderFailure> {
        let mut retries = self.client.retries();
        loop {
            let failure = match Box::pin(self.advance(current)).await {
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
