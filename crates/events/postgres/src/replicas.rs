//! Read replicas: standbys that take a query's statements once they have every commit that the query must see
//! (STORE-K11).
//!
//! A task checks each replica twice a second. That check only decides which replicas are worth asking. For
//! correctness, each statement itself verifies that its server has the primary's log up to the needed offset. If a
//! replica fails or is behind, the primary answers.

use std::{
    pin::pin,
    sync::{
        Arc, PoisonError, RwLock, Weak,
        atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use esker_db_api::{Backoff, Counter};
use esker_db_postgres::{Database, Error, Options, Planner};
use futures_util::future::{Either, select};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_postgres::{Row, types::Type};

use crate::{log, parameters::Parameters, shared::SharedState};

/// The time between two health checks of a replica.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which a replica must answer a health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The pauses before a replica that has failed is connected again.
const RETRY: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(10));
/// A replica that has been behind for this many checks is reported.
const CHECKS_BEHIND: u32 = 10;
/// The longest that a query waits for a replica to catch up, and how often it polls meanwhile.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(20);
const CATCH_UP_POLL: Duration = Duration::from_millis(1);

/// Selects a [`ServerLog`]. The table's OID is mixed into the epoch (`#` is XOR), so
/// that a restored dump counts as another log.
const END: &str =
    "SELECT epoch # tableoid::bigint, last_offset, resumed_at, pg_is_in_recovery() FROM {schema}.event_log";

/// The end of a log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogEnd {
    /// Identifies the log. Offsets are comparable only within one epoch.
    pub(crate) epoch: i64,
    /// The newest offset.
    pub(crate) offset: i64,
    /// The offset to which the log jumped after the last fail-over. It differs on a standby of another primary.
    pub(crate) resumed_at: i64,
}

/// A row of [`END`].
struct ServerLog {
    end: LogEnd,
    is_standby: bool,
}

/// The read replicas of one open store.
#[derive(Default)]
pub(crate) struct Replicas {
    list: RwLock<Vec<Arc<Replica>>>,
    /// The counter for the round robin.
    next_index: AtomicUsize,
    /// The number of statements that replicas have answered for queries.
    pub(crate) reads: Counter,
}

/// One standby, and what its health checks and queries have learned about it.
pub(crate) struct Replica {
    /// The handle on the replica, or `None` if it has not passed its last health check. Running queries watch this.
    database: watch::Sender<Option<Database>>,
    /// The replica's newest offset at the last check.
    reached: AtomicI64,
    /// The offset for which a query has waited in vain. Queries avoid the replica until it has reached that offset.
    missed: AtomicI64,
}

impl Replicas {
    /// Registers a replica with the store's shared state, and spawns the task that connects to it and checks it.
    pub(crate) fn add(shared: &Arc<SharedState>, url: String) {
        let replica = Arc::new(Replica {
            database: watch::Sender::new(None),
            reached: AtomicI64::new(0),
            missed: AtomicI64::new(0),
        });

        let mut list = shared
            .replicas
            .list
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        list.push(Arc::clone(&replica));
        tokio::spawn(replica.watch(list.len(), url, Arc::downgrade(shared)));
    }

    /// True if some replica is worth asking.
    pub(crate) fn any(&self) -> bool {
        let list = self.list.read().unwrap_or_else(PoisonError::into_inner);
        list.iter().any(|replica| replica.is_usable())
    }

    /// Chooses a usable replica, round robin.
    pub(crate) fn next(&self) -> Option<Arc<Replica>> {
        let list = self.list.read().unwrap_or_else(PoisonError::into_inner);
        let usable: Vec<_> = list.iter().filter(|replica| replica.is_usable()).collect();
        let next_index = self.next_index.fetch_add(1, Relaxed).checked_rem(usable.len())?;
        Some(Arc::clone(usable[next_index]))
    }
}

impl Replica {
    fn is_usable(&self) -> bool {
        self.database.borrow().is_some() && self.reached.load(Relaxed) >= self.missed.load(Relaxed)
    }

    /// Runs a statement on a snapshot that includes `needed`, the end of the primary's log. The statement is cancelled
    /// after the time `limit`. Returns `None` if the primary has to run it instead.
    pub(crate) async fn read(
        &self,
        needed: LogEnd,
        limit: Duration,
        sql: &str,
        parameters: &Parameters<'_>,
    ) -> Option<Result<Vec<Row>, Error>> {
        let mut changes = self.database.subscribe();
        let database = changes.borrow().clone()?;
        if !matches!(
            timeout(CATCH_UP_TIMEOUT, self.wait_for_offset(&database, needed.offset)).await,
            Ok(Ok(()))
        ) {
            self.missed.fetch_max(needed.offset, Relaxed);
            return None;
        }

        // The URL may lead to another server by now, so the statement gets a guard. `count(*)` is 1 on a standby that
        // has the needed log, and otherwise 0. The division by zero then fails the statement before it reads anything.
        let mut parameters = parameters.list();
        let [epoch, offset, resumed_at] = [&needed.epoch, &needed.offset, &needed.resumed_at].map(|value| {
            parameters.push((value, Type::INT8));
            format!("${}", parameters.len())
        });
        let guarded = format!(
            "SELECT * FROM ({sql}) guarded WHERE 1 = (SELECT 1 / count(*) FROM {{schema}}.event_log \
             WHERE epoch # tableoid::bigint = {epoch} AND last_offset >= {offset} AND resumed_at = {resumed_at} \
             AND pg_is_in_recovery())"
        );

        let rows = pin!(database.read_planned(Planner::ByIndex, limit, &guarded, &parameters));
        let is_down = pin!(async { changes.wait_for(Option::is_none).await.is_ok() });
        match select(rows, is_down).await {
            // A timeout is returned like a result, because the primary would be no faster.
            Either::Left((rows @ (Ok(_) | Err(Error::Timeout { .. })), _)) => Some(rows),
            Either::Left((Err(error), _)) => {
                tracing::debug!(%error, "a read replica has failed a query, so the primary answers it");
                None
            }
            // A health check has failed while the statement ran.
            Either::Right(_) => None,
        }
    }

    /// Polls the replica until its log has reached the offset. The caller limits the time.
    async fn wait_for_offset(&self, database: &Database, offset: i64) -> Result<(), Error> {
        while self.reached.load(Relaxed) < offset && self.read_log(database).await?.end.offset < offset {
            sleep(CATCH_UP_POLL).await;
        }
        Ok(())
    }

    /// Reads the state of the replica's log, and updates `reached`.
    async fn read_log(&self, database: &Database) -> Result<ServerLog, Error> {
        let found = log_of(database).await?;
        self.reached.store(found.end.offset, Relaxed);
        Ok(found)
    }

    /// Connects, and keeps track of whether the replica can be used, until the store is dropped or closed.
    ///
    /// `number` identifies the replica in log messages.
    async fn watch(self: Arc<Self>, number: usize, url: String, shared: Weak<SharedState>) {
        // The state that was logged last, or `None` before the first check.
        let mut was_fine = None;
        let mut checks_behind = 0_u32;
        let mut backoff = RETRY;

        let primary = || shared.upgrade().map(|shared| shared.database.clone());
        while let Some(primary) = primary().filter(|primary| !primary.is_closed()) {
            let checked = self.check_health(primary, &url).await;
            // A failed check drops the handle, which ends its attempts to reconnect. The next check opens a new one.
            self.database.send_replace(checked.clone().ok());

            checks_behind = if self.is_usable() {
                0
            } else {
                checks_behind.saturating_add(1)
            };
            let pause = if checked.is_ok() {
                backoff.reset();
                CHECK_INTERVAL
            } else {
                backoff.pause()
            };

            // Log only when the replica changes between usable and unusable.
            let behind = || (checks_behind >= CHECKS_BEHIND).then(|| "it is behind the primary".to_owned());
            let problem = checked.err().or_else(behind);
            if was_fine.replace(problem.is_none()) != Some(problem.is_none()) {
                match problem {
                    None => tracing::info!(number, "a read replica is in use"),
                    Some(problem) => tracing::warn!(number, %problem, "a read replica is not used"),
                }
            }
            sleep(pause).await;
        }
        self.database.send_replace(None);
    }

    /// Runs one health check, and connects first if needed. Returns the handle, or the reason why it cannot be used.
    async fn check_health(&self, primary: Database, url: &str) -> Result<Database, String> {
        let opened = self.database.borrow().clone();
        let options = Options {
            create: false,
            listener_url: None,
            ..primary.options().clone()
        };
        let database = match opened {
            Some(database) => database,
            // The empty list of schemas means that no tables are created or upgraded.
            None => Box::pin(Database::open(url, options, &[]))
                .await
                .map_err(|error| error.to_string())?,
        };

        let replica = timeout(CHECK_TIMEOUT, self.read_log(&database)).await;
        let replica = replica.map_err(|_| format!("it has not answered for {CHECK_TIMEOUT:?}"))?;
        let replica = replica.map_err(|error| error.to_string())?;

        // The logs differ if their epochs do, or if the replica has seen a later jump than the primary. If the primary
        // does not answer, the replica passes.
        let is_other = |primary: ServerLog| {
            primary.end.epoch != replica.end.epoch || primary.end.resumed_at < replica.end.resumed_at
        };
        if !replica.is_standby || log_of(&primary).await.is_ok_and(is_other) {
            return Err("it is not a physical standby of the store's server".to_owned());
        }
        Ok(database)
    }
}

async fn log_of(database: &Database) -> Result<ServerLog, Error> {
    let rows = database.read(END, &[]).await?;
    let row = log::only_row(&rows)?;
    let end = LogEnd {
        epoch: row.get(0),
        offset: row.get(1),
        resumed_at: row.get(2),
    };
    Ok(ServerLog {
        end,
        is_standby: row.get(3),
    })
}

#[cfg(test)]
mod tests {
    use esker_testing::postgres::Server;

    use super::*;
    use crate::SCHEMA;

    /// Reads from a server that has passed the last check, but may have changed since.
    async fn can_read(database: &Database, needed: LogEnd, sql: &str) -> bool {
        let replica = Replica {
            database: watch::Sender::new(Some(database.clone())),
            reached: AtomicI64::new(i64::MAX),
            missed: AtomicI64::new(0),
        };
        let rows = replica
            .read(needed, Duration::MAX, sql, &Parameters::default())
            .await;
        rows.transpose().unwrap().is_some()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn store_k11_each_statement_checks_that_its_server_has_the_primarys_log() {
        let server = Server::start();
        let primary = Database::open(&server.admin(), Options::default(), &[SCHEMA])
            .await
            .unwrap();
        let standby_server = server.standby();
        let standby = Database::open(&standby_server.admin(), Options::default(), &[])
            .await
            .unwrap();
        let end = log_of(&primary).await.unwrap().end;

        // An empty answer from the wrong server would pass for a removed event.
        for sql in ["SELECT 1", "SELECT seq FROM {schema}.events WHERE seq = 7"] {
            assert!(can_read(&standby, end, sql).await);
            assert!(!can_read(&primary, end, sql).await);

            let mut others = [end; 3];
            others[0].epoch ^= 1;
            others[1].offset += 1;
            others[2].resumed_at += 1;
            for other in others {
                assert!(!can_read(&standby, other, sql).await, "{other:?}");
            }
        }
    }
}
