//! Decides when the leader orders a certificate (RELAY-132, 133, 189, 191).
//!
//! [`keep_valid`] reloads the stored [`CertificateEntry`] in a loop, and takes the [`NextStep`] that follows from it. All
//! progress is stored, so a new leader continues where the last one stopped. `attempt.rs` has one attempt to get a
//! certificate, which may place several orders, and `protocol.rs` has the steps of one order.

mod attempt;
mod protocol;
mod transport;

use std::{sync::Arc, time::Duration};

use esker_external::{HttpClient, RetryPolicy};
use instant_acme::CertificateIdentifier;
use tokio::time::{Instant, sleep};

use super::{
    Authority, Identity, RECHECK_SECS,
    certificate::Certificate,
    failure::{FailureCause, OrderFailure},
    state::{CertificateEntry, LastAttempt},
};
use crate::{node::Node, services::ServiceError};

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

/// The times that are not stored, and so begin anew with each leader.
struct LeaderTimers {
    leading_since: Instant,
    ask_for_window_at: Instant,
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
        current: Option<&'c Certificate>,
        now: i64,
        timers: &LeaderTimers,
    ) -> Self {
        let due_in_secs = entry.due_at() - now;
        if due_in_secs <= 0 {
            Self::Attempt
        } else if entry.is_ahead_of(now) && timers.leading_since.elapsed() < CLOCK_GRACE {
            Self::AwaitClock
        } else if entry.is_ahead_of(now) {
            Self::FollowClock
        } else {
            match (entry.last_attempt(), current) {
                (LastAttempt::Unfinished, _) => Self::NoteInterruption,
                (LastAttempt::Failed, _) => Self::AwaitRetry,
                (LastAttempt::Succeeded, Some(current)) if timers.ask_for_window_at <= Instant::now() => {
                    Self::AskForWindow(current)
                }
                (LastAttempt::Succeeded, _) => {
                    Self::Sleep(Duration::from_secs(due_in_secs.min(RECHECK_SECS).unsigned_abs()))
                }
            }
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
    let mut timers = LeaderTimers {
        leading_since,
        ask_for_window_at: leading_since,
    };

    loop {
        let current = orders.reload_entry().await?;
        let now = orders.node.clock.now();
        match NextStep::of(&orders.entry, current.as_ref(), now, &timers) {
            NextStep::Attempt => {
                Box::pin(orders.attempt(current.as_ref())).await?;
                timers.ask_for_window_at = Instant::now();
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
                timers.ask_for_window_at = Instant::now() + pause.clamp(WINDOW_PAUSE_MIN, WINDOW_PAUSE_MAX);
            }
            NextStep::Sleep(pause) => sleep(pause).await,
        }
    }
}

impl OrderClient {
    /// Loads the stored entry, and returns its certificate. Without a readable one, the renewal is due at once.
    async fn reload_entry(&mut self) -> Result<Option<Certificate>, ServiceError> {
        self.entry = CertificateEntry::load(&self.node, &self.entry_name).await?;
        let pem = self.entry.pem.as_deref();
        let current = pem.and_then(|pem| Certificate::parse(pem).ok());
        if current.is_none() {
            self.entry.forget_certificate();
        }
        Ok(current)
    }

    /// Moves the entry's times back if the clock was set back, so that no pause grows longer. Returns the time in unix
    /// seconds.
    fn sync_with_clock(&mut self) -> i64 {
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
}
