//! Lets the server end the sessions of a process that has gone silent (DB-39 to DB-42). A process that is frozen or cut
//! off cannot end them itself, and its transactions would keep their locks.
//!
//! | the server waits | what ends the wait |
//! |---|---|
//! | for the next statement of a transaction | `idle_in_transaction_session_timeout` |
//! | until the client reads an answer | `tcp_user_timeout`; no other timeout interrupts that wait |
//! | for a client outside a transaction | TCP keepalives |
//!
//! A short transaction has a short idle timeout, which [`Pings`] restart for as long as the process
//! runs. A held transaction has a longer timeout and no pings.

use std::{
    fmt::Write as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use deadpool_postgres::ClientWrapper;
use futures_util::FutureExt as _;
use tokio::{
    runtime::Handle,
    task::AbortHandle,
    time::{Instant, sleep},
};
use tokio_postgres::{Client, Error, types::Type};

use crate::{Database, Options, timeouts::SettingScope};

/// The default of `silence_timeout` in the URL.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Unread answers get this many times `silence_timeout`. TCP needs some time to recover from lost packets.
const UNREAD_FACTOR: u32 = 3;

/// The number of pings within the short idle timeout. Several may be late without ending the transaction.
const PINGS_PER_TIMEOUT: u32 = 5;

/// Sets the settings `$1` to the values `$2`, if they are off or longer, and not from the URL's `options`. Returns
/// those that have taken effect: socket files have no TCP settings, and only Linux has `tcp_user_timeout`.
/// `$3` is true if the settings last for the transaction only.
const SHORTEN: &str = "WITH changed AS MATERIALIZED (SELECT name, wanted, set_config(name, wanted::text, $3) AS shown \
    FROM pg_settings JOIN unnest($1, $2) w (name, wanted) USING (name) \
    WHERE source <> 'client' AND setting::int NOT BETWEEN 1 AND wanted) \
    SELECT name, wanted FROM changed WHERE shown <> '0'";

const IDLE_TIMEOUT_SETTING: &str = "idle_in_transaction_session_timeout";
const TCP_TIMEOUT_SETTING: &str = "tcp_user_timeout";

/// How long the server waits for this process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SilenceLimits {
    /// In a short transaction.
    pub(crate) short: Duration,
    /// In a transaction that an application holds (CT-05).
    pub(crate) held: Duration,
    /// In any other transaction, such as an upgrade.
    other: Duration,
    /// Until the process reads an answer.
    unread: Duration,
}

/// The result of [`SilenceLimits::apply`].
#[derive(Default)]
pub(crate) struct AppliedLimits {
    /// The statements that each transaction needs behind a pooler, each after a semicolon.
    pub(crate) statements: String,
    /// True if `tcp_user_timeout` has Esker's value.
    pub(crate) has_tcp_timeout: bool,
}

impl SilenceLimits {
    pub(crate) fn new(silence_timeout: Duration, options: &Options) -> Self {
        Self {
            short: silence_timeout.min(options.idle_transaction),
            held: options.idle_transaction,
            other: options.idle_transaction.max(options.operation_timeout),
            unread: silence_timeout * UNREAD_FACTOR,
        }
    }

    /// Gives a new connection its limits.
    ///
    /// Behind a pooler, `scope` is `Transaction`. The call then only finds out which settings each transaction needs.
    pub(crate) async fn apply(&self, client: &Client, scope: SettingScope) -> Result<AppliedLimits, Error> {
        let is_local = scope == SettingScope::Transaction;
        let mut settings = vec![
            (IDLE_TIMEOUT_SETTING, millis(self.other)),
            (TCP_TIMEOUT_SETTING, millis(self.unread)),
        ];
        if !is_local {
            // These values are in seconds.
            settings.extend([("tcp_keepalives_idle", 60), ("tcp_keepalives_interval", 10)]);
        }

        let (names, values): (Vec<_>, Vec<_>) = settings.into_iter().unzip();
        let parameters = [
            (&names as _, Type::TEXT_ARRAY),
            (&values as _, Type::INT4_ARRAY),
            (&is_local as _, Type::BOOL),
        ];

        let mut applied = AppliedLimits::default();
        for row in client.query_typed(SHORTEN, &parameters).await? {
            let name: &str = row.get(0);
            let value: i32 = row.get(1);
            applied.has_tcp_timeout |= name == TCP_TIMEOUT_SETTING;
            if is_local {
                let _ = write!(applied.statements, "; SET LOCAL {name} = {value}");
            }
        }
        Ok(applied)
    }

    /// The statement that gives a transaction the short limit.
    pub(crate) fn for_short(&self) -> String {
        format!("SET LOCAL {IDLE_TIMEOUT_SETTING} = {}", millis(self.short))
    }

    /// The statements that give a transaction the limit of a held one. A `tcp_user_timeout` that Esker has set
    /// must not end it earlier.
    pub(crate) fn for_held(&self, has_tcp_timeout: bool) -> String {
        let mut statements = format!("SET LOCAL {IDLE_TIMEOUT_SETTING} = {}", millis(self.held));
        if has_tcp_timeout {
            let _ = write!(
                statements,
                "; SET LOCAL {TCP_TIMEOUT_SETTING} = {}",
                millis(self.held.max(self.unread))
            );
        }
        statements
    }
}

/// A duration as the value of a setting. It is at least 1, because 0 would turn the timeout off.
fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX).max(1)
}

/// Returns `true` if the server may have rolled back a short transaction only because this process was too slow for
/// it. `elapsed` is the time from its beginning to the error.
pub fn was_too_slow(database: &Database, error: &crate::Error, elapsed: Duration) -> bool {
    let limits = database.shared().connections.silence();
    let has_ended = error.is_lost_connection() || matches!(error, crate::Error::Ended { .. });
    has_ended && error.outcome() == crate::Outcome::Aborted && elapsed >= limits.short
}

/// Shows the server that the process of a short transaction still runs, until this is dropped.
///
/// The pings stop while the transaction is not used, so that a forgotten one ends as a held one does.
pub(crate) struct Pings {
    state: Arc<Mutex<PingState>>,
    task: AbortHandle,
}

struct PingState {
    /// `None` once the connection may serve someone else.
    client: Option<Arc<ClientWrapper>>,
    last_use: Instant,
}

impl Pings {
    pub(crate) fn start(runtime: &Handle, client: Arc<ClientWrapper>, limits: SilenceLimits) -> Self {
        let state = Arc::new(Mutex::new(PingState {
            client: Some(client),
            last_use: Instant::now(),
        }));
        let task = runtime.spawn(ping(Arc::clone(&state), limits)).abort_handle();
        Self { state, task }
    }

    pub(crate) fn note_use(&self) {
        lock(&self.state).last_use = Instant::now();
    }

    /// No ping is sent after this has returned.
    pub(crate) fn stop(&self) {
        lock(&self.state).client = None;
        self.task.abort();
    }
}

impl Drop for Pings {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Pings the server at intervals, until `Pings::stop`. It skips the pings while the transaction is unused for too long.
async fn ping(state: Arc<Mutex<PingState>>, limits: SilenceLimits) {
    let interval = limits.short / PINGS_PER_TIMEOUT;
    loop {
        sleep(interval).await;
        let state = lock(&state);
        let Some(client) = &state.client else { return };
        // A ping keeps the transaction for `short`. The last one lets it end about `held` after its last use.
        if state.last_use.elapsed() + limits.short <= limits.held + interval {
            // The first poll queues the protocol's `Sync` message, which runs no statement.
            let _pending = client.check_connection().now_or_never();
        }
    }
}

/// Ignores poisoning, because a panic cannot leave the state half changed.
fn lock(state: &Mutex<PingState>) -> MutexGuard<'_, PingState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(silence: u64, idle_transaction: u64, operation_timeout: u64) -> SilenceLimits {
        let options = Options {
            idle_transaction: Duration::from_secs(idle_transaction),
            operation_timeout: Duration::from_secs(operation_timeout),
            ..Options::default()
        };
        SilenceLimits::new(Duration::from_secs(silence), &options)
    }

    #[test]
    fn db_39_short_transactions_get_the_shorter_limit_and_upgrades_the_longer() {
        assert_eq!(limits(5, 30, 40).short.as_secs(), 5);
        assert_eq!(limits(5, 2, 40).short.as_secs(), 2);
        assert_eq!(limits(5, 30, 40).other.as_secs(), 40);
        assert_eq!(limits(5, 50, 40).other.as_secs(), 50);
    }

    #[test]
    fn db_40_a_held_transaction_never_has_less_time_to_read_an_answer() {
        for (idle_transaction, unread_ms) in [(14, 15_000), (16, 16_000)] {
            let statements = limits(5, idle_transaction, 40).for_held(true);
            assert!(
                statements.ends_with(&format!("{TCP_TIMEOUT_SETTING} = {unread_ms}")),
                "{statements}"
            );
        }
    }
}
