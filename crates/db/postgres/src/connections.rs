//! The connection pool: taking a connection in time, and giving it back or closing it.
//! `statements.rs` runs single statements on it. [`Connections`] also has what each statement needs: the schema's name,
//! the operation timeout and a test's clock.
//!
//! # Invariants
//!
//! - Each attempt has its own operation timeout. A connection that misses it is cancelled and
//!   leaves the pool.
//! - Held transactions, and work that waits for them, never occupy the whole pool. They need a permit,
//!   and there are fewer permits than connections.

mod sending;
mod statements;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use deadpool::managed::{PoolError, QueueMode};
use deadpool_postgres::ClientWrapper;
use esker_db_api::{Backoff, Channel, Clock, Outcome};
use futures_util::future::BoxFuture;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_postgres::types::{ToSql, Type};

use crate::{
    Error, Options, Planner,
    channel::postgres_name,
    error::CommitPhase,
    pool::{Manager, Pool, PooledConnection},
    sessions::StatementPreparer,
    silence::SilenceLimits,
    stats::Counters,
    switch_over::{self, SwitchOver},
    target::Target,
    timeouts::{self, SettingScope},
    tls::Connector,
};

/// A parameter and its type. Statements are typed, so that they need one round trip.
pub type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// The pool of one handle.
#[derive(Clone)]
pub(crate) struct Connections {
    pub(crate) pool: Pool,
    route: Route,
    /// Permits for held transactions, and for work that may wait for one. There are fewer permits than
    /// connections, so that other work can always get a connection.
    wait_permits: Arc<Semaphore>,
    /// Limits the lanes of `batch.rs` to half of the `wait_permits`, so that transactions can still begin.
    lane_permits: Arc<Semaphore>,
    /// The TLS configuration, for the extra connection that cancels a statement.
    tls: Arc<Connector>,
    timeout: Duration,
    schema: Arc<SchemaName>,
    /// Whether the database's encoding is UTF-8. Others reject channel names that they cannot represent.
    is_utf8: Arc<AtomicBool>,
    /// The clock of a test, which replaces the database's.
    clock: Option<Clock>,
    stats: Arc<Counters>,
    /// The runtime on which cancellations and rollbacks are spawned.
    runtime: Handle,
}

/// How the connections reach the server (CW-08).
#[derive(Clone)]
enum Route {
    Direct(StatementPreparer),
    /// The session may change with each transaction, so it keeps neither prepared statements nor settings.
    Pooler,
}

struct SchemaName {
    plain: String,
    quoted: String,
}

/// The methods that other crates reach box their futures, so that the driver is compiled here, and not in
/// each of those crates.
impl Connections {
    /// Creates the pool, and connects once to detect a pooler. Any other failure to connect is left for the first
    /// operation to report.
    pub(crate) fn open<'a>(
        target: &'a Target,
        options: &'a Options,
        stats: Arc<Counters>,
    ) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let route = Route::Direct(StatementPreparer::default());
            let direct = Self::new(target, options, stats.clone(), route);
            let has_pooler = match timeout(direct.timeout, direct.pool.get()).await {
                Ok(Err(PoolError::Backend(error))) => is_sign_of_pooler(&error),
                _ => false,
            };

            if has_pooler {
                Self::new(target, options, stats, Route::Pooler)
            } else {
                direct
            }
        })
    }

    fn new(target: &Target, options: &Options, stats: Arc<Counters>, route: Route) -> Self {
        let is_behind_pooler = matches!(route, Route::Pooler);
        let manager = Manager::new(target.clone(), options, is_behind_pooler);
        // `Lifo` reuses the most recent connection, which is the likeliest to have a statement prepared.
        let pool = Pool::builder(manager)
            .max_size(options.pool_size)
            .queue_mode(QueueMode::Lifo)
            .build()
            .expect("a pool without timeouts of its own needs no runtime");

        // `Options` allows no schema name that would need escaping inside the quotes.
        let quoted = format!("\"{}\"", options.schema);
        let unreserved = options.pool_size - options.reserved();
        Self {
            pool,
            route,
            wait_permits: Arc::new(Semaphore::new(unreserved)),
            lane_permits: Arc::new(Semaphore::new((unreserved / 2).max(1))),
            tls: target.tls.clone(),
            timeout: options.operation_timeout,
            schema: Arc::new(SchemaName {
                plain: options.schema.clone(),
                quoted,
            }),
            is_utf8: Arc::default(),
            clock: options.clock.clone(),
            stats,
            runtime: Handle::current(),
        }
    }

    /// The schema's name, unquoted.
    pub(crate) fn schema(&self) -> &str {
        &self.schema.plain
    }

    pub(crate) fn set_encoding(&self, encoding: &str) {
        self.is_utf8.store(encoding == "UTF8", Relaxed);
    }

    /// The name of a channel in Postgres.
    pub(crate) fn channel_name(&self, channel: &Channel) -> String {
        postgres_name(self.schema(), self.is_utf8.load(Relaxed), channel)
    }

    /// Puts the schema's name into a statement or script.
    pub(crate) fn sql(&self, template: &str) -> String {
        template.replace("{schema}", &self.schema.quoted)
    }

    /// The time of the clock that a test drives; `None` where statements read the database's clock (CX-04).
    pub(crate) fn now(&self) -> Option<i64> {
        self.clock.as_ref().map(Clock::now)
    }

    pub(crate) async fn connection(&self) -> Result<PooledConnection, Error> {
        self.connection_by(self.deadline()).await
    }

    /// Takes a permit for work that may wait for a held transaction. Call this before taking a connection.
    pub(crate) async fn permit_to_wait(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, Error> {
        self.permit(&self.wait_permits, deadline).await
    }

    /// Takes a permit for a batch that waits for a held transaction. It needs a [`permit_to_wait`](Self::permit_to_wait) too.
    pub(crate) async fn permit_for_lane(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.permit(&self.lane_permits, self.deadline()).await
    }

    async fn permit(
        &self,
        permits: &Arc<Semaphore>,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, Error> {
        match timeout_at(deadline, permits.clone().acquire_owned()).await {
            Ok(permit) => permit.map_err(|_| Error::Closed),
            Err(_) => Err(self.timeout_error(CommitPhase::BeforeCommit)),
        }
    }

    /// Takes a connection out of the pool for good, and turns off the server's timeouts for it,
    /// unless a pooler shares its session.
    pub(crate) fn detached_connection(&self) -> BoxFuture<'_, Result<Arc<ClientWrapper>, Error>> {
        Box::pin(async move {
            let client = PooledConnection::detach(self.connection().await?).client;
            if !self.is_behind_pooler() {
                let turn_off_timeouts = timeouts::lift(SettingScope::Session);
                self.with_timeout(async { Ok(client.batch_execute(&turn_off_timeouts).await?) })
                    .await?;
            }
            Ok(client)
        })
    }

    pub(crate) fn is_behind_pooler(&self) -> bool {
        matches!(self.route, Route::Pooler)
    }

    /// The idle timeouts with which the server ends the transactions of a silent process.
    pub(crate) fn silence(&self) -> SilenceLimits {
        self.pool.manager().silence
    }

    /// Tracks the moves of the primary to another server.
    pub(crate) fn switch_over(&self) -> &SwitchOver {
        &self.pool.manager().switch_over
    }

    /// Asks the pool's next connection, and returns `true` if it answers that it cannot write.
    pub(crate) async fn probe_read_only(&self) -> bool {
        let deadline = self.deadline();
        let Ok(connection) = self.connection_with(Planner::Any, deadline).await else {
            return false;
        };
        if let Ok(Ok(answer)) = timeout_at(deadline, switch_over::is_read_only(&connection)).await {
            return answer;
        }
        // The connection has failed or is silent.
        drop(PooledConnection::detach(connection));
        false
    }

    /// Cancels the connection's running statement, and closes the connection.
    pub(crate) fn cancel(&self, client: Arc<ClientWrapper>) {
        let maker = self.tls.maker();
        let limit = self.timeout;
        self.runtime.spawn(async move {
            match timeout(limit, client.cancel_token().cancel_query(maker)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "a statement could not be cancelled"),
                Err(_) => tracing::warn!("a statement could not be cancelled: the server is not responding"),
            }
        });
    }

    pub(crate) async fn with_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        timeout(self.timeout, work)
            .await
            .unwrap_or_else(|_| Err(self.timeout_error(CommitPhase::BeforeCommit)))
    }

    pub(crate) fn connection_by(&self, deadline: Instant) -> BoxFuture<'_, Result<PooledConnection, Error>> {
        Box::pin(async move { self.connection_with(Planner::Usual, deadline).await })
    }

    /// Takes a connection, and changes the session's settings for the query planner if they do not suit `planner`.
    async fn connection_with(&self, planner: Planner, deadline: Instant) -> Result<PooledConnection, Error> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        loop {
            let error = match timeout_at(deadline, PooledConnection::get(&self.pool)).await {
                Ok(Ok(mut connection)) => {
                    connection.plan(planner);
                    return Ok(connection);
                }
                Ok(Err(PoolError::Backend(error))) => error,
                Ok(Err(PoolError::Closed)) => return Err(Error::Closed),
                Ok(Err(_)) | Err(_) => return Err(self.timeout_error(CommitPhase::BeforeCommit)),
            };

            // The server may allow fewer connections than the pool does. So retry after that refusal, as long as the
            // pool has a connection that can come back, and time is left (DB-15).
            let pause = backoff.pause();
            let may_succeed_later = error.is_connection_limit() && self.pool.status().size > 0;
            if !may_succeed_later || Instant::now() + pause >= deadline {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The deadline of an operation that begins now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Cancels the running statement, closes the connection, and returns the error for the timeout.
    pub(crate) fn cancel_timed_out(&self, connection: PooledConnection, phase: CommitPhase) -> Error {
        self.cancel(PooledConnection::detach(connection).client);
        self.timeout_error(phase)
    }

    /// The error for a missed deadline. The outcome is unknown if the statement could commit.
    fn timeout_error(&self, phase: CommitPhase) -> Error {
        let outcome = match phase {
            CommitPhase::BeforeCommit => Outcome::Aborted,
            CommitPhase::Commit => Outcome::Unknown,
        };
        Error::Timeout {
            after: self.timeout,
            outcome,
        }
    }

    /// Returns the connection to the pool after its rollback, which continues if the `JoinHandle`
    /// is dropped.
    pub(crate) fn spawn_rollback(
        &self,
        connection: PooledConnection,
        wait_permit: Option<OwnedSemaphorePermit>,
    ) -> JoinHandle<Result<(), Error>> {
        let this = self.clone();
        self.runtime.spawn(async move {
            let _permit = wait_permit;
            let ended = timeout(
                this.timeout,
                switch_over::is_read_only_after("ROLLBACK", &connection),
            )
            .await;

            match ended {
                Ok(Ok(is_read_only)) => {
                    // The handle does not see the errors of the caller's own statements, so it learns only from this
                    // check that the primary may have moved.
                    if is_read_only {
                        this.switch_over().report_read_only();
                    }
                    Ok(())
                }
                Ok(Err(error)) => {
                    drop(PooledConnection::detach(connection));
                    Err(error)
                }
                Err(_) => Err(this.cancel_timed_out(connection, CommitPhase::BeforeCommit)),
            }
        })
    }

    /// Closes the idle connections now, and the others when they return to the pool.
    pub(crate) fn close(&self) {
        self.wait_permits.close();
        self.lane_permits.close();
        self.pool.close();
    }
}

/// Judges the error of a direct connection, which sends settings at its start and reads one back.
///
/// A pooler either drops the settings, which gives `Error::Pooler`, or refuses the connection with an error code. The
/// code of a server that is only unavailable for now, for example while it starts, is no sign of a pooler.
fn is_sign_of_pooler(error: &Error) -> bool {
    let is_lasting_refusal = error.code().is_some() && !error.is_unavailable();
    matches!(error, Error::Pooler) || error.is_pooler_limit() || is_lasting_refusal
}
