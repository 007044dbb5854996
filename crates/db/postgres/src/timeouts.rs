//! Adjusts the timeouts that a server, a database or a role sets for its sessions (DB-15).
//!
//! Esker's statements may wait for each other's locks, and Esker itself cancels them after its operation timeout. A
//! shorter timeout on the server would fail them early, so it is raised. A timeout from the URL's `options` is kept.

use std::{fmt::Write as _, time::Duration};

use tokio_postgres::{Client, Error};

/// The timeouts that are set, in milliseconds. `transaction_timeout` exists from Postgres 17 on.
/// The source `client` means that the URL's `options` have set the timeout.
const FIND: &str = "SELECT name, setting::bigint FROM pg_settings \
    WHERE setting <> '0' AND source <> 'client' AND name IN \
    ('statement_timeout', 'lock_timeout', 'transaction_timeout', 'idle_in_transaction_session_timeout')";

/// Keeps the server from closing an idle session. A write that is sent just as the server closes the session would have
/// an unknown outcome.
pub(crate) const STAY_OPEN: &str = "SELECT set_config(name, '0', false) FROM pg_settings \
    WHERE name = 'idle_session_timeout' AND source <> 'client'";

/// How long a changed setting lasts. Behind a connection pooler, other clients share the session, so a setting may last
/// only for a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingScope {
    Session,
    Transaction,
}

impl SettingScope {
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Session => "SET",
            Self::Transaction => "SET LOCAL",
        }
    }
}

/// The statements that raise shorter timeouts to `least`, each after a semicolon. Usually there are none.
pub(crate) async fn raise(client: &Client, least: Duration, scope: SettingScope) -> Result<String, Error> {
    let least = i32::try_from(least.as_millis()).unwrap_or(i32::MAX);
    let set = scope.command();

    let mut statements = String::new();
    for row in client.query_typed(FIND, &[]).await? {
        if row.get::<_, i64>(1) < i64::from(least) {
            let name: &str = row.get(0);
            // The timer of a transaction that has begun keeps its old limit unless the setting is first turned off with
            // 0.
            let _ = write!(statements, "; {set} {name} = 0; {set} {name} = {least}");
        }
    }
    Ok(statements)
}

/// The statement that turns the timeouts off, for work that takes as long as its tables are large.
pub(crate) fn lift(scope: SettingScope) -> String {
    let is_local = scope == SettingScope::Transaction;
    format!(
        "SELECT set_config(name, '0', {is_local}) FROM pg_settings WHERE source <> 'client' \
         AND name IN ('statement_timeout', 'lock_timeout', 'transaction_timeout')"
    )
}
