//! The settings of PostgreSQL that the relay's guarantees depend on (RELAY-78).

use std::{collections::HashMap, time::SystemTime};

use esker_db_postgres::{Database, Error, Options, WakeMode};

use super::{Check, Finding, Status, clock};
use crate::{config::Config, package};

const STORE: Check = Check("store");
const DURABILITY: Check = Check("durability");
const VACUUM: Check = Check("autovacuum");
const CONNECTIONS: Check = Check("connections");
const WAKES: Check = Check("notifications");
const FAIL_OVER: Check = Check("fail-over");
const CLOCK: Check = Check("database clock");
const REPLICA: Check = Check("read replica");

/// The settings as this role's sessions have them, and two counts in the same form.
const SETTINGS: &str = "SELECT name, setting, clock_timestamp() FROM (SELECT name, setting FROM pg_settings \
    UNION ALL SELECT 'standbys', count(*)::text FROM pg_stat_replication \
    UNION ALL SELECT 'sessions', sum(numbackends)::text FROM pg_stat_database) AS found";

/// A server's settings and state.
struct Server {
    settings: HashMap<String, String>,
    skew: std::time::Duration,
    is_standby: bool,
    wakes: WakeMode,
    pool_size: usize,
}

pub(super) async fn check(config: &Config, url: &str) -> Vec<Finding> {
    let mut findings = match Server::ask(url).await {
        Ok(server) => vec![
            server.store(),
            server.durability(),
            server.vacuum(),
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
                    .remedy(format!("`{}` creates it", package::start(config.file()))),
                _ => STORE.problem(error.to_string()).remedy(
                    "check `store` with `psql`; if the service has variables such as PGPASSWORD in /etc/esker.env, set them here too",
                ),
            };
            let rest = [DURABILITY, VACUUM, CONNECTIONS, WAKES, FAIL_OVER, CLOCK];
            let rest = rest.map(|check| check.skipped("the store could not be opened"));
            std::iter::once(store).chain(rest).collect()
        }
    };
    for (number, url) in (1..).zip(config.entries("postgres.read_urls")) {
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
        let server = database.read(SETTINGS, &[]).await.map(|rows| Self {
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

    fn number(&self, setting: &str) -> usize {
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
                "a crash can lose events that got an OK",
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

    fn connections(&self) -> Finding {
        let reserved = self.number("superuser_reserved_connections") + self.number("reserved_connections");
        let usable = self.number("max_connections").saturating_sub(reserved);
        // One more than the pool listens.
        let (used, needed) = (self.number("sessions"), self.pool_size + 1);
        let found = format!("{used} of {usable} are in use, and a relay needs up to {needed}");
        if used + needed <= usable {
            return CONNECTIONS.ok(found);
        }
        CONNECTIONS
            .warning(found)
            .remedy("raise `max_connections`, or lower `?pool_size=` in `store`")
    }

    fn wakes(&self) -> Finding {
        match self.wakes {
            WakeMode::Listening => WAKES.ok("they arrive, so relays hear of each other's events at once"),
            _ => WAKES
                .warning("none arrive, so relays poll for each other's events")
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
