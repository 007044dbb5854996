//! The settings of PostgreSQL that Esker's guarantees and speed depend on (RELAY-78).

use std::{collections::HashMap, time::SystemTime};

use esker_db_postgres::{Database, Error, Options, WakeMode, tokio_postgres::types::Type};

use super::{Check, Finding, Status, clock};
use crate::table;

const STORE: Check = Check("store");
const DURABILITY: Check = Check("durability");
const VACUUM: Check = Check("autovacuum");
const SIZING: Check = Check("sizing");
const CONNECTIONS: Check = Check("connections");
const WAKES: Check = Check("notifications");
const FAIL_OVER: Check = Check("fail-over");
const CLOCK: Check = Check("database clock");
const REPLICA: Check = Check("read replica");

/// The settings as this role's sessions have them, and some facts about the server and the schema `$1` in the same form.
const SETTINGS: &str = "SELECT name, setting, clock_timestamp() FROM (SELECT name, setting FROM pg_settings \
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

const GIB: u64 = 1 << 30;

/// A server's settings and state.
struct Server {
    settings: HashMap<String, String>,
    skew: std::time::Duration,
    is_standby: bool,
    wakes: WakeMode,
    pool_size: usize,
}

/// Checks a primary and its standbys. `create` is the command that creates a missing store.
pub async fn check(url: &str, read_urls: &[String], create: &str) -> Vec<Finding> {
    let mut findings = match Server::ask(url).await {
        Ok(server) => vec![
            server.store(),
            server.durability(),
            server.vacuum(),
            server.sizing(),
            server.connections(),
            server.wakes(),
            server.fail_over(),
            clock::compare(CLOCK, server.skew, "PostgreSQL")
                .unwrap_or_else(|| CLOCK.ok("it agrees with this machine's")),
        ],
        Err(error) => {
            let store = match error {
                Error::NoSchema(_) => STORE
                    .warning(error.to_string())
                    .remedy(format!("`{create}` creates it")),
                _ => STORE.problem(error.to_string()).remedy(
                    "check `store` with `psql`; if the service has variables such as PGPASSWORD in /etc/esker.env, set them here too",
                ),
            };
            let rest = [DURABILITY, VACUUM, SIZING, CONNECTIONS, WAKES, FAIL_OVER, CLOCK];
            let rest = rest.map(|check| check.skipped("the store could not be opened"));
            std::iter::once(store).chain(rest).collect()
        }
    };
    for (number, url) in (1..).zip(read_urls) {
        findings.push(replica(number, Server::ask(url).await));
    }
    findings
}

fn replica(number: usize, server: Result<Server, Error>) -> Finding {
    let name = format!("entry {number} of `postgres.read_urls`");
    match server {
        Err(error) => REPLICA
            .warning(format!("{name}: {error}"))
            .remedy("start the standby, or remove the entry"),
        Ok(server) if !server.is_standby => REPLICA
            .warning(format!("{name} is not a standby"))
            .remedy("remove the entry"),
        Ok(server) if server.is_off("hot_standby_feedback") => REPLICA
            .warning(format!("{name} may cancel long queries"))
            .remedy(turn_on("hot_standby_feedback")),
        Ok(_) => REPLICA.ok(format!("{name} is a standby, with `hot_standby_feedback` on")),
    }
}

fn turn_on(setting: &str) -> String {
    format!(
        "run `ALTER SYSTEM SET {setting} = on` and `SELECT pg_reload_conf()`, and remove any override of it"
    )
}

impl Server {
    /// Without components and without `create`, opening the database only reads.
    async fn ask(url: &str) -> Result<Self, Error> {
        let options = Options {
            create: false,
            ..Options::default()
        };
        let database = Database::open(url, options, &[]).await?;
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
                wakes: database.wake_mode(),
                pool_size: database.options().pool_size,
            });
        database.close().await;
        server
    }

    fn text(&self, setting: &str) -> &str {
        self.settings.get(setting).map_or("", String::as_str)
    }

    fn number(&self, setting: &str) -> u64 {
        self.text(setting).parse().unwrap_or(0)
    }

    fn is_off(&self, setting: &str) -> bool {
        self.text(setting) == "off"
    }

    fn store(&self) -> Finding {
        if self.is_standby || self.text("default_transaction_read_only") == "on" {
            return STORE.problem("the server is a standby, or read-only").remedy(
                "name the primary in `store`, or list all servers and add `?target_session_attrs=read-write`",
            );
        }
        let denied = self.text("denied_table");
        if !denied.is_empty() {
            return STORE
                .problem(format!("this role lacks rights on the table `{denied}`"))
                .remedy("connect as the schema's owner, or grant USAGE on the schema and ALL on its tables and sequences");
        }
        STORE.ok(format!(
            "PostgreSQL {} has the store",
            self.text("server_version")
        ))
    }

    fn durability(&self) -> Finding {
        let risks = [
            ("fsync", Status::Problem, "a power failure can corrupt the store"),
            (
                "synchronous_commit",
                Status::Problem,
                "a crash can lose writes that were confirmed",
            ),
            (
                "full_page_writes",
                Status::Warning,
                "a power failure can corrupt the store on most file systems",
            ),
        ];
        match risks.into_iter().find(|(setting, ..)| self.is_off(setting)) {
            Some((setting, status, risk)) => DURABILITY
                .ends(status, format!("`{setting}` is off, so {risk}"))
                .remedy(turn_on(setting)),
            None => DURABILITY.ok("`fsync`, `synchronous_commit` and `full_page_writes` are on"),
        }
    }

    fn vacuum(&self) -> Finding {
        match ["autovacuum", "track_counts"]
            .into_iter()
            .find(|setting| self.is_off(setting))
        {
            Some(setting) => VACUUM
                .warning(format!(
                    "`{setting}` is off, so tables grow and queries slow down"
                ))
                .remedy(turn_on(setting)),
            None => VACUUM.ok("it is on"),
        }
    }

    /// Inserts change pages all over the indexes, and each page is logged whole once after every checkpoint.
    fn sizing(&self) -> Finding {
        let indexes = self.number("index_bytes");
        if indexes == 0 {
            return SIZING.skipped("the store has no tables for events");
        }
        let found = format!("the indexes of the events take {}", table::bytes(indexes));
        let settings = [
            ("shared_buffers", self.number("block_size"), indexes),
            ("max_wal_size", 1 << 20, 2 * indexes),
        ];
        let mut advice: Vec<_> = settings
            .into_iter()
            .filter(|(setting, unit, needed)| self.number(setting) * unit < *needed)
            .map(|(setting, _, needed)| format!("`{setting} = {}GB`", needed.div_ceil(GIB)))
            .collect();
        advice.extend(
            (self.number("checkpoint_timeout") < 15 * 60).then(|| "`checkpoint_timeout = 30min`".to_owned()),
        );
        if indexes < GIB || advice.is_empty() {
            return SIZING.ok(found);
        }
        SIZING
            .warning(format!("{found}, so the server's settings slow down writes"))
            .remedy(format!(
                "as far as its disk and 40 % of its memory allow, set {}",
                advice.join(", ")
            ))
    }

    fn connections(&self) -> Finding {
        let reserved = self.number("superuser_reserved_connections") + self.number("reserved_connections");
        let usable = self.number("max_connections").saturating_sub(reserved);
        // One more than the pool listens.
        let (used, needed) = (self.number("sessions"), self.pool_size as u64 + 1);
        let limit = self.number("connection_limit");
        if (1..needed).contains(&limit) {
            return CONNECTIONS
                .warning(format!(
                    "the role or database allows {limit}, and each process needs up to {needed}"
                ))
                .remedy("raise its `CONNECTION LIMIT`, or lower `?pool_size=` in `store`");
        }
        let found = format!("{used} of {usable} are in use, and each process needs up to {needed}");
        if used + needed <= usable {
            return CONNECTIONS.ok(found);
        }
        CONNECTIONS
            .warning(found)
            .remedy("raise `max_connections`, or lower `?pool_size=` in `store`")
    }

    fn wakes(&self) -> Finding {
        match self.wakes {
            WakeMode::Listening => WAKES.ok("they arrive, so processes hear of each other's writes at once"),
            _ => WAKES
                .warning("none arrive, so processes poll for each other's writes")
                .remedy("behind a pooler, add `?listener=URL` to `store`, with the server's own URL percent-encoded"),
        }
    }

    fn fail_over(&self) -> Finding {
        let waits = !self.text("synchronous_standby_names").is_empty()
            && !matches!(self.text("synchronous_commit"), "off" | "local");
        match self.number("standbys") {
            0 => FAIL_OVER.skipped("the server has no standby"),
            _ if waits => FAIL_OVER.ok("replication is synchronous"),
            _ => FAIL_OVER
                .warning("replication is asynchronous, so a fail-over can lose the last commits")
                .remedy("set `synchronous_standby_names`, and `synchronous_commit = on`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizing(index_bytes: u64, [buffers, log, seconds]: [u64; 3]) -> Finding {
        let settings = [
            ("index_bytes", index_bytes),
            ("block_size", 8_192),
            ("shared_buffers", buffers),
            ("max_wal_size", log),
            ("checkpoint_timeout", seconds),
        ];
        server(settings).sizing()
    }

    fn server<const N: usize>(settings: [(&str, u64); N]) -> Server {
        Server {
            settings: settings
                .map(|(name, value)| (name.to_owned(), value.to_string()))
                .into(),
            skew: std::time::Duration::ZERO,
            is_standby: false,
            wakes: WakeMode::Listening,
            pool_size: 1,
        }
    }

    #[test]
    fn relay_78_a_connection_limit_below_the_pool_is_reported() {
        for (limit, status) in [(0, Status::Ok), (1, Status::Warning), (2, Status::Ok)] {
            let found = server([("max_connections", 100), ("connection_limit", limit)]).connections();
            assert_eq!(found.status, status, "{found:?}");
        }
    }

    #[test]
    fn relay_78_a_large_store_gets_the_settings_that_it_lacks() {
        let defaults = [16_384, 1_024, 300];
        assert_eq!(sizing(0, defaults).status, Status::Skipped);
        assert_eq!(sizing(GIB - 1, defaults).status, Status::Ok);
        assert!(
            sizing(6 * GIB + 1, defaults)
                .remedy
                .unwrap()
                .ends_with("set `shared_buffers = 7GB`, `max_wal_size = 13GB`, `checkpoint_timeout = 30min`")
        );
        assert!(
            sizing(2 * GIB, [262_144, 4_095, 900])
                .remedy
                .unwrap()
                .ends_with("set `max_wal_size = 4GB`")
        );
        assert_eq!(sizing(2 * GIB, [262_144, 4_096, 900]).status, Status::Ok);
    }
}
