//! The checks of `doctor` for the PostgreSQL settings that Esker's guarantees and speed depend on (RELAY-78).
//!
//! `ServerState` has the facts about a server, and each of its methods here turns some of them into one finding.
//! `text` and `number` look a fact up by name: a setting of the server, or a figure that `server_state.rs` has queried.
//! The checks serve both an app's job database and the store of a Nostr relay, which also has tables of events.

mod replicas;
mod server_state;

use esker_db_postgres::{Error, MIGRATE_ADVICE, WakeMode, grant_advice, tokio_postgres::error::SqlState};

use self::server_state::ServerState;
use super::{Check, Finding, Status, clock, locked_jobs::LOCKED_JOBS};
use crate::table;

const STORE: Check = Check("store");
const DURABILITY: Check = Check("durability");
const VACUUM: Check = Check("autovacuum");
const VACUUM_RIGHTS: Check = Check("vacuum rights");
const SNAPSHOTS: Check = Check("snapshots");
const SIZING: Check = Check("sizing");
const CONNECTIONS: Check = Check("connections");
const WAKES: Check = Check("notifications");
const FAIL_OVER: Check = Check("fail-over");
const CLOCK: Check = Check("database clock");

/// In the order of [`ServerState::findings`], after `STORE`.
const CHECKS_OF_OPEN_STORE: [Check; 10] = [
    DURABILITY,
    VACUUM,
    VACUUM_RIGHTS,
    SNAPSHOTS,
    LOCKED_JOBS,
    SIZING,
    CONNECTIONS,
    WAKES,
    FAIL_OVER,
    CLOCK,
];

const NO_CONNECTION_LEFT: &str = "no connection is free: lower `pool_size` in the URLs of the other \
    processes, or raise the role's `CONNECTION LIMIT` or the server's `max_connections`";

const GIB: u64 = 1 << 30;

/// Checks a primary and its standbys. `start_command` starts the relay, if there is one.
pub async fn check(url: &str, read_urls: &[String], start_command: Option<&str>) -> Vec<Finding> {
    let primary = ServerState::read(url).await;
    let replicas = replicas::check(read_urls, primary.as_ref().ok()).await;

    let mut findings = match primary {
        Ok(server) => server.findings(),
        Err(error) => {
            let skipped = CHECKS_OF_OPEN_STORE.map(|check| check.skipped("the store could not be opened"));
            std::iter::once(cannot_open(error, url, start_command))
                .chain(skipped)
                .collect()
        }
    };
    findings.extend(replicas);
    findings
}

fn cannot_open(error: Error, url: &str, start_command: Option<&str>) -> Finding {
    match error {
        Error::NoSchema(schema) => {
            let remedy = match start_command {
                Some(start) if !url.contains("migrate=false") => format!("`{start}` creates it"),
                _ => MIGRATE_ADVICE.to_owned(),
            };
            let found = format!("there is no store in the schema {schema} of this database");
            STORE.warning(found).remedy(remedy)
        }
        _ if error.to_string().contains(SqlState::TOO_MANY_CONNECTIONS.code()) => {
            STORE.problem(error.to_string()).remedy(NO_CONNECTION_LEFT)
        }
        _ => STORE.problem(error.to_string()).remedy(
            "check `store` with `psql`, without Esker's own parameters such as `schema` and \
             `pool_size`; if the service has variables such as PGPASSWORD in /etc/esker.env, set \
             them here too",
        ),
    }
}

/// Returns the remedy for a job database whose tables could not be read.
pub(super) async fn remedy_for_unreadable(url: &str, error: &str) -> String {
    if error.contains(SqlState::TOO_MANY_CONNECTIONS.code()) {
        return NO_CONNECTION_LEFT.to_owned();
    }
    if error.contains(SqlState::INSUFFICIENT_PRIVILEGE.code())
        && let Ok(server) = ServerState::read(url).await
    {
        return grant_advice(server.text("current_user"));
    }
    "check the URL in --store or ESKER_STORE; its database and its role must exist".to_owned()
}

impl ServerState {
    fn findings(&self) -> Vec<Finding> {
        vec![
            self.store(),
            self.durability(),
            self.vacuum(),
            self.vacuum_rights(),
            self.snapshots(),
            self.locked_jobs.clone(),
            self.sizing(),
            self.connections(),
            self.wakes(),
            self.fail_over(),
            clock::compare(CLOCK, self.skew, "PostgreSQL")
                .unwrap_or_else(|| CLOCK.ok("it agrees with this machine's")),
        ]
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
                .remedy(grant_advice(self.text("current_user")));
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
                .remedy(self.advice_to_turn_on(setting)),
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
                .remedy(self.advice_to_turn_on(setting)),
            None => VACUUM.ok("it is on"),
        }
    }

    /// The server skips the vacuum of a role that may not run it, and reports no error (DB-36).
    fn vacuum_rights(&self) -> Finding {
        match self.text("may_vacuum") {
            "" => return VACUUM_RIGHTS.skipped("the store has no tables for jobs"),
            "true" => return VACUUM_RIGHTS.ok("this role may vacuum the table of jobs"),
            _ => {}
        }

        let found = "this role may not vacuum, so the rows of finished jobs stay until autovacuum runs";
        let grant = grant_advice(self.text("current_user"));
        let remedy = if self.number("server_version_num") >= 170_000 {
            grant
        } else {
            format!("run busy workers as the tables' owner, or upgrade to PostgreSQL 17 or newer and {grant}")
        };
        VACUUM_RIGHTS.warning(found).remedy(remedy)
    }

    fn snapshots(&self) -> Finding {
        match &self.old_snapshot {
            Ok(None) if self.text("sees_sessions") == "false" => SNAPSHOTS.ok(
                "none is known to be old; without `pg_read_all_stats`, this role notices another role's \
                 snapshot only after 10,000 transactions",
            ),
            Ok(None) => SNAPSHOTS.ok("no old snapshot blocks vacuums"),
            Ok(Some(snapshot)) => SNAPSHOTS.warning(snapshot.to_string()).remedy(&snapshot.remedy),
            Err(error) => SNAPSHOTS.skipped(error.report()),
        }
    }

    /// Inserts change pages all over the indexes, and each page is logged whole once after every checkpoint.
    ///
    /// So the indexes should fit in `shared_buffers`, and checkpoints should be rare. Indexes below 1 GiB get no
    /// warning.
    fn sizing(&self) -> Finding {
        let indexes = self.number("index_bytes");
        if indexes == 0 {
            return SIZING.skipped("the store has no tables for events");
        }

        let found = format!("the indexes of the events take {}", table::bytes(indexes));

        // Each setting comes with the bytes of its unit, and the bytes that it should have.
        let settings = [
            ("shared_buffers", self.number("block_size"), indexes),
            ("max_wal_size", 1 << 20, 2 * indexes),
        ];
        let mut advice: Vec<_> = settings
            .into_iter()
            .filter(|(setting, unit, needed)| self.number(setting) * unit < *needed)
            .map(|(setting, _, needed)| format!("`{setting} = '{}GB'`", needed.div_ceil(GIB)))
            .collect();
        advice.extend(
            (self.number("checkpoint_timeout") < 15 * 60)
                .then(|| "`checkpoint_timeout = '30min'`".to_owned()),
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
        let used = self.number("sessions");
        // Besides its pool, a process has one connection that listens for notifications.
        let needed = self.pool_size as u64 + 1;

        let limit = self.number("connection_limit");
        if (1..needed).contains(&limit) {
            // The smallest pool has two connections.
            let remedy = match limit - 1 {
                size @ 2.. => format!("raise its `CONNECTION LIMIT`, or set `pool_size={size}` in the URL"),
                _ => format!("raise its `CONNECTION LIMIT` to {needed}"),
            };
            return CONNECTIONS
                .warning(format!(
                    "the role or database allows {limit}, and each process needs up to {needed}"
                ))
                .remedy(remedy);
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
        match self.wake_mode {
            WakeMode::Listening => WAKES.ok("they arrive, so processes hear of each other's writes at once"),
            _ => WAKES
                .warning("none arrive, so processes poll for each other's writes")
                .remedy("behind a pooler, add `?listener=URL` to `store`, with the server's own URL percent-encoded"),
        }
    }

    /// Checks that a fail-over to a standby loses no commits, and that synchronous replication does not block them.
    fn fail_over(&self) -> Finding {
        let waits = !self.text("synchronous_standby_names").is_empty()
            && !matches!(self.text("synchronous_commit"), "off" | "local");
        if waits && self.commits_hang {
            return FAIL_OVER
                .problem("nothing can be stored, because no synchronous standby confirms commits")
                .remedy("start or reconnect a standby that `synchronous_standby_names` names; under Patroni, see `patronictl list`");
        }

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
    use std::time::Duration;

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

    fn server<const N: usize>(settings: [(&str, u64); N]) -> ServerState {
        ServerState {
            settings: settings
                .map(|(name, value)| (name.to_owned(), value.to_string()))
                .into(),
            skew: Duration::ZERO,
            is_standby: false,
            wake_mode: WakeMode::Listening,
            pool_size: 1,
            old_snapshot: Ok(None),
            commits_hang: false,
            locked_jobs: LOCKED_JOBS.skipped(""),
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
        assert!(sizing(6 * GIB + 1, defaults).remedy.unwrap().ends_with(
            "set `shared_buffers = '7GB'`, `max_wal_size = '13GB'`, `checkpoint_timeout = '30min'`"
        ));
        assert!(
            sizing(2 * GIB, [262_144, 4_095, 900])
                .remedy
                .unwrap()
                .ends_with("set `max_wal_size = '4GB'`")
        );
        assert_eq!(sizing(2 * GIB, [262_144, 4_096, 900]).status, Status::Ok);
    }
}
