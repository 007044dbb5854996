//! Reads the settings and the state of a PostgreSQL server for `doctor`.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime},
};

use esker_coord::{Store, postgres::PostgresEngine};
use esker_coord_runtime::{HeldSnapshot, old_snapshot};
use esker_db_postgres::{Database, Error, Options, WakeMode, check_standbys, tokio_postgres::types::Type};

use crate::commands::doctor::{Finding, clock, locked_jobs};

/// Returns a row for each setting of this role's sessions: its name, its value, and the server's time. Further rows
/// of the same form have facts about the server and the schema `$1`.
///
/// - `source of NAME`: where a setting that is off was set.
/// - `current_user`, `role_in_database`: the role, alone and as the target of `ALTER ROLE`.
/// - `started`: the server's start time, which tells whether two URLs lead to the same server.
/// - `may_vacuum`: whether the role may vacuum the table `jobs`. The row is missing without that table.
/// - `sees_sessions`: whether the role sees the activity of other roles.
/// - `standbys`, `sessions`: the numbers of connected standbys and of open connections.
/// - `index_bytes`: the size of the indexes of the relay's events.
/// - `denied_table`: a table on which the role lacks rights, if there is one.
/// - `connection_limit`: the lower of the role's and the database's limits, if there is one.
const SETTINGS: &str = "SELECT name, setting, clock_timestamp() FROM (SELECT name, setting FROM pg_settings \
    UNION ALL SELECT 'source of ' || name, source FROM pg_settings WHERE setting = 'off' \
    UNION ALL SELECT 'current_user', current_user::text \
    UNION ALL SELECT 'started', date_part('epoch', pg_postmaster_start_time())::text \
    UNION ALL SELECT 'role_in_database', format('%I IN DATABASE %I', session_user, current_database()) \
    UNION ALL SELECT 'may_vacuum', (pg_has_role(c.relowner, 'USAGE') OR pg_has_role(d.datdba, 'USAGE') \
    OR CASE WHEN current_setting('server_version_num')::int >= 170000 \
    THEN has_table_privilege(c.oid, 'MAINTAIN') ELSE false END)::text \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, pg_database d \
    WHERE n.nspname = $1 AND c.relname = 'jobs' AND d.datname = current_database() \
    UNION ALL SELECT 'sees_sessions', pg_has_role('pg_read_all_stats', 'USAGE')::text \
    UNION ALL SELECT 'standbys', count(*)::text FROM pg_stat_replication \
    UNION ALL SELECT 'index_bytes', sum(pg_indexes_size(c.oid))::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = $1 AND c.relname IN ('events', 'event_tags') \
    UNION ALL SELECT 'denied_table', min(c.relname::text) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = $1 AND c.relkind = 'r' AND NOT (has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') \
    AND (c.relname = 'schema' OR has_table_privilege(c.oid, 'INSERT, UPDATE, DELETE'))) \
    UNION ALL SELECT 'connection_limit', least(nullif(rolconnlimit, -1), nullif(datconnlimit, -1))::text \
    FROM pg_roles, pg_database WHERE rolname = session_user AND NOT rolsuper \
    AND datname = current_database() \
    UNION ALL SELECT 'sessions', sum(numbackends)::text FROM pg_stat_database) AS found";

/// A server's settings and state.
pub(super) struct ServerState {
    /// The rows of `SETTINGS`, by name. `NULL` is an empty string.
    pub(super) settings: HashMap<String, String>,
    /// The distance between the server's clock and this machine's.
    pub(super) skew: Duration,
    pub(super) is_standby: bool,
    /// Whether notifications of other processes' writes arrive, or the connection must poll.
    pub(super) wake_mode: WakeMode,
    pub(super) pool_size: usize,
    /// An old snapshot that keeps vacuum from removing dead rows, if there is one.
    pub(super) old_snapshot: esker_coord::Result<Option<HeldSnapshot>>,
    /// Set if a trial commit has waited for a synchronous standby in vain.
    pub(super) commits_hang: bool,
    pub(super) locked_jobs: Finding,
}

impl ServerState {
    /// Connects to a server and reads its state. It creates and migrates no tables.
    pub(super) async fn read(url: &str) -> Result<Self, Error> {
        let options = Options {
            create: false,
            ..Options::default()
        };
        let database = Database::open(url, options, &[]).await?;

        let store = Store::new(PostgresEngine::on(database.clone()));
        let old_snapshot = old_snapshot(&store).await;
        let commits_hang = matches!(check_standbys(&database).await, Err(Error::NoStandby { .. }));
        let locked_jobs = locked_jobs::check(&database).await;

        let server = database
            .read(SETTINGS, &[(&database.schema(), Type::TEXT)])
            .await
            .map(|rows| Self {
                settings: rows
                    .iter()
                    .map(|row| (row.get(0), row.get::<_, Option<_>>(1).unwrap_or_default()))
                    .collect(),
                skew: clock::skew(rows.last().map_or(SystemTime::UNIX_EPOCH, |row| row.get(2))),
                is_standby: database.is_standby(),
                wake_mode: database.wake_mode(),
                pool_size: database.options().pool_size,
                old_snapshot,
                commits_hang,
                locked_jobs,
            });

        database.close().await;
        server
    }

    pub(super) fn text(&self, setting: &str) -> &str {
        self.settings.get(setting).map_or("", String::as_str)
    }

    pub(super) fn number(&self, setting: &str) -> u64 {
        self.text(setting).parse().unwrap_or(0)
    }

    pub(super) fn is_off(&self, setting: &str) -> bool {
        self.text(setting) == "off"
    }

    /// Returns the advice for a setting that is off. `ALTER SYSTEM` overrides only the configuration file.
    pub(super) fn advice_to_turn_on(&self, setting: &str) -> String {
        match self.text(&format!("source of {setting}")) {
            "client" => format!("remove `{setting}` from `options` in the URL, or from PGOPTIONS"),
            "command line" => format!("remove `{setting}` from the server's command line, and restart it"),
            "global" | "database" | "user" | "database user" => format!(
                "run `ALTER ROLE {} SET {setting} = on`, and restart the processes that use the store",
                self.text("role_in_database")
            ),
            _ => format!(
                "as a superuser, run `ALTER SYSTEM SET {setting} = on` and then `SELECT pg_reload_conf()`; \
                 on a managed server, use the provider's settings"
            ),
        }
    }
}
