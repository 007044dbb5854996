//! Lets an upgrade take its table locks in short tries (DB-49, DB-50).
//!
//! A request for a lock makes all later requests wait behind it. An upgrade that waited for a dump would
//! therefore stop the application. So it gives up quickly, rolls back, pauses, and tries again.
//!
//! A *try* is one attempt at the upgrade's transaction. After a failed try, there are two cases:
//!
//! - One of the earlier transactions still holds its lock, as a dump does. A longer wait would only
//!   stall the application, so the next try is short again.
//! - All earlier lock holders are gone, and new ones have taken their place. The next try waits
//!   longer, so that the running transactions can end while new ones queue behind the upgrade.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use tokio_postgres::{Client, types::Type};

/// The time for which a try usually waits for each lock.
const SHORT_WAIT: Duration = Duration::from_millis(100);

/// The pause after a try, as a multiple of the try's duration. The application thus runs freely for most of the time.
const PAUSE_FACTOR: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The number of transactions that a message names.
const MAX_NAMED: usize = 3;

/// The transactions that have locked tables of the schema `$1`, oldest first. The server shows every role these
/// columns, except for the start of another role's transaction.
/// Each row has the transaction's id and a description for messages. `SIReadLock` is left out, because it blocks
/// nobody.
const HOLDERS: &str = "SELECT l.virtualtransaction, coalesce(\
        'process ' || l.pid || coalesce(' (' || nullif(concat_ws(', ', nullif(a.application_name, ''), \
            'role ' || a.usename, 'for ' || date_trunc('second', now() - a.xact_start)), '') || ')', ''), \
        'a prepared transaction') \
    FROM (SELECT DISTINCT l.virtualtransaction, l.pid FROM pg_locks l \
        JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace \
        JOIN pg_database d ON d.oid = l.database \
        WHERE l.granted AND l.mode <> 'SIReadLock' AND n.nspname = $1 AND d.datname = current_database()) l \
    LEFT JOIN pg_stat_activity a ON a.pid = l.pid ORDER BY a.xact_start NULLS FIRST, l.pid";

/// Keeps vacuums away from the tables. The server cancels an autovacuum only for a request that has waited for
/// `deadlock_timeout`, which a short try never does. This kind of lock delays neither readers nor writers.
/// So the statement waits 500 ms longer than `deadlock_timeout` for each table, but at most 5 s, and stops at the first
/// table that it cannot lock.
const STOP_VACUUMS: &str = "DO $$ DECLARE locked regclass; BEGIN \
    PERFORM set_config('lock_timeout', least(setting::bigint + 500, 5000)::text, true) \
        FROM pg_settings WHERE name = 'deadlock_timeout'; \
    FOR locked IN SELECT oid FROM pg_class WHERE relnamespace = to_regnamespace('{schema}') \
        AND relkind = 'r' AND pg_has_role(relowner, 'USAGE') \
    LOOP BEGIN \
        EXECUTE format('LOCK TABLE %s IN SHARE UPDATE EXCLUSIVE MODE', locked); \
    EXCEPTION WHEN lock_not_available THEN EXIT; \
    END; END LOOP; END $$";

/// A transaction that has locked one of the tables.
#[derive(Debug, Clone)]
pub(crate) struct LockHolder {
    /// The virtual transaction id, by which a later try recognises the same transaction.
    transaction: String,
    description: String,
}

/// Finds the transactions that have locked tables of a schema. There are none if the role may not look.
pub(crate) async fn holders(client: &Client, schema: &str) -> Vec<LockHolder> {
    let rows = client.query_typed(HOLDERS, &[(&schema, Type::TEXT)]).await;
    let holder = |row: tokio_postgres::Row| LockHolder {
        transaction: row.get(0),
        description: row.get(1),
    };
    rows.into_iter().flatten().map(holder).collect()
}

/// The tries of one upgrade.
pub(crate) struct LockTries {
    /// The time for which the tries go on after the first has failed.
    time_limit: Duration,
    /// The time at which the tries end. `None` until the first has failed.
    deadline: Option<Instant>,
    next_pause: Duration,
    lock_timeout: Duration,
    /// The wait of the last long try. The next long try waits 1.5 times as long.
    longest_lock_timeout: Duration,
    /// The transactions that have held their locks since an earlier try.
    blockers: Vec<LockHolder>,
    has_logged_blockers: bool,
}

impl LockTries {
    pub(crate) fn new(time_limit: Duration) -> Self {
        Self {
            time_limit,
            deadline: None,
            next_pause: Duration::ZERO,
            lock_timeout: SHORT_WAIT,
            longest_lock_timeout: SHORT_WAIT,
            blockers: Vec::new(),
            has_logged_blockers: false,
        }
    }

    /// The time of the last try, once one has failed.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// The statements before a try: the pause, and the locks that stop vacuums. `None` before the first try.
    ///
    /// The pause runs inside the try's transaction, which already has the advisory lock that lets one process upgrade
    /// at a time. So other processes that want to upgrade do not fill the pause with their own tries.
    pub(crate) fn prelude(&self) -> Option<String> {
        let rest = self.deadline?.saturating_duration_since(Instant::now());
        let seconds = self.next_pause.min(rest).as_secs_f64();
        Some(format!("SELECT pg_sleep({seconds}); {STOP_VACUUMS}"))
    }

    /// The statement that limits a try's waits. The server ends them by itself, even if this process is gone.
    pub(crate) fn set_lock_timeout(&self) -> String {
        let lock_timeout = self.lock_timeout.min(self.time_limit).as_millis();
        format!(
            "SET LOCAL lock_timeout = {}",
            lock_timeout.clamp(1, i32::MAX as u128)
        )
    }

    /// Plans the try after a failed one. Returns `false` if the time is up.
    pub(crate) fn retry(&mut self, failed_try_duration: Duration, holders: Vec<LockHolder>) -> bool {
        let is_first = self.deadline.is_none();
        let deadline = *self
            .deadline
            .get_or_insert_with(|| Instant::now() + self.time_limit.min(Duration::from_hours(24)));
        self.next_pause = (failed_try_duration * PAUSE_FACTOR).min(LONGEST_PAUSE);
        self.lock_timeout = SHORT_WAIT;

        let current: BTreeSet<&String> = holders.iter().map(|holder| &holder.transaction).collect();
        self.blockers
            .retain(|blocker| current.contains(&blocker.transaction));
        if self.blockers.is_empty() {
            // Transactions that come and go may always overlap. Only a longer wait gets past those.
            if !is_first {
                self.longest_lock_timeout += self.longest_lock_timeout / 2;
                self.lock_timeout = self.longest_lock_timeout;
            }
            self.blockers = holders;
        } else if !std::mem::replace(&mut self.has_logged_blockers, true) {
            tracing::warn!("the upgrade of the tables waits for {}", self.blockers());
        }
        Instant::now() < deadline
    }

    /// Names the transactions that are in the way.
    pub(crate) fn blockers(&self) -> String {
        let names: Vec<&str> = self.blockers.iter().map(|held| &*held.description).collect();
        match names.len() {
            0 => "other transactions".to_owned(),
            1..=MAX_NAMED => names.join(", "),
            all => format!("{} and {} more", names[..MAX_NAMED].join(", "), all - MAX_NAMED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders_named(names: &str) -> Vec<LockHolder> {
        let holder = |name: char| LockHolder {
            transaction: name.into(),
            description: name.into(),
        };
        names.chars().map(holder).collect()
    }

    #[test]
    fn db_49_tries_stay_short_behind_one_transaction_and_grow_behind_changing_ones() {
        let mut tries = LockTries::new(Duration::from_secs(40));
        for (holders, limit_ms, blockers) in [
            ("abcde", 100, "a, b, c and 2 more"),
            ("afg", 100, "a"),
            ("ah", 100, "a"),
            ("hi", 150, "h, i"),
            ("ij", 100, "i"),
            ("", 225, "other transactions"),
        ] {
            assert!(tries.retry(SHORT_WAIT, holders_named(holders)));
            assert_eq!(
                (tries.lock_timeout.as_millis(), &*tries.blockers()),
                (limit_ms, blockers)
            );
            assert_eq!(tries.next_pause, SHORT_WAIT * 4);
        }
        assert!(!LockTries::new(Duration::ZERO).retry(SHORT_WAIT, Vec::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn db_49_a_pause_takes_four_times_as_long_as_its_try_but_at_most_five_seconds() {
        let mut tries = LockTries::new(Duration::from_secs(40));
        assert_eq!(tries.prelude(), None);
        assert_eq!(tries.set_lock_timeout(), "SET LOCAL lock_timeout = 100");

        for (took_ms, seconds) in [(250, "1"), (1200, "4.8"), (1300, "5")] {
            tries.retry(Duration::from_millis(took_ms), holders_named("a"));
            let prelude = tries.prelude().unwrap();
            assert!(
                prelude.starts_with(&format!("SELECT pg_sleep({seconds}); ")),
                "{prelude}"
            );
        }

        for (holders, limit_ms) in [("b", 150), ("b", 100)] {
            tries.retry(SHORT_WAIT, holders_named(holders));
            assert_eq!(
                tries.set_lock_timeout(),
                format!("SET LOCAL lock_timeout = {limit_ms}")
            );
        }
    }

    #[test]
    fn db_49_one_warning_names_only_the_transactions_that_outlast_a_pause() {
        let (log, _collecting) = esker_testing::log::Log::of_thread();
        let mut tries = LockTries::new(Duration::from_secs(40));
        for (holders, warnings) in [("ab", 0), ("cde", 0), ("def", 1), ("de", 1)] {
            tries.retry(SHORT_WAIT, holders_named(holders));
            assert_eq!(log.text().matches("WARN").count(), warnings, "{holders}");
        }
        assert!(log.text().ends_with("waits for d, e\n"), "{}", log.text());
    }

    #[tokio::test(start_paused = true)]
    async fn db_50_the_tries_end_at_a_fixed_time_after_the_first_failure() {
        let mut tries = LockTries::new(Duration::from_secs(40));
        for (seconds_since_last, has_time) in [(100, true), (39, true), (1, false)] {
            tokio::time::advance(Duration::from_secs(seconds_since_last)).await;
            assert_eq!(tries.retry(SHORT_WAIT, holders_named("a")), has_time);
        }
    }
}
