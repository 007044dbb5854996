//! The connection pool, and the ways to run a statement on it.
//!
//! A *handle* is an open `Database` with its clones. A *pooler* is a proxy such as `PgBouncer`, which may run each
//! transaction in another session of the server. A *held transaction* is one that an application keeps open across
//! several calls. Its locks can make other statements wait for a long time.
//!
//! A *template* is SQL in which `{schema}` stands for the schema's name. A `CommitPhase` says whether a statement can
//! commit. If the server does not answer, the error reports the work as undone for `BeforeCommit`, and as unknown for
//! `Commit`. A `Planner` selects the settings of the server's query planner: the database's (`Usual`), those that force
//! an index scan (`ByIndex`), or whichever the session has (`Any`).
//!
//! # Invariants
//!
//! - Each attempt has its own operation timeout. A connection that misses it is cancelled and leaves the pool.
//! - A read is repeated once if its connection was dead. A write is repeated only after a conflict, because a write
//!   whose answer is lost may have been committed.
//! - Behind a pooler, no statement relies on its session. Each runs in a transaction that carries its settings.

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
use futures_util::future::join3;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_postgres::{
    Row,
    error::SqlState,
    types::{ToSql, Type},
};

use crate::{
    BY_INDEX, Error, Options, Planner,
    channel::postgres_name,
    error::CommitPhase,
    pool::{Manager, Pool, PooledConnection},
    sessions::{ReadyStatement, Sessions},
    silence::SilenceLimits,
    stats::Counters,
    switch_over::{self, SwitchOver},
    target::Target,
    timeouts::{self, SettingScope},
    tls::Connector,
};

/// A parameter and its type. Statements are typed, so that they need one round trip.
pub type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// Begins a transaction, whatever the database's default isolation level is.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";

/// The pool of one handle. Statements name the schema as `{schema}`.
#[derive(Clone)]
pub(crate) struct Connections {
    pub(crate) pool: Pool,
    /// Decides which statements are prepared. `None` behind a pooler, which may run each statement on another server
    /// connection (CW-08).
    sessions: Option<Sessions>,
    /// Permits for held transactions, and for work that may wait for one. There are fewer permits than
    /// connections, so that other work can always get a connection.
    wait_permits: Arc<Semaphore>,
    /// Limits the lanes of `batch.rs` to half of the `wait_permits`, so that transactions can still begin.
    lane_permits: Arc<Semaphore>,
    /// The TLS configuration, for the extra connection that cancels a statement.
    tls: Arc<Connector>,
    /// The time limit of an operation.
    timeout: Duration,
    schema: Arc<SchemaName>,
    /// Set if the database's encoding is UTF-8. Other encodings reject names that they cannot represent.
    accepts_unicode: Arc<AtomicBool>,
    /// The clock of a test, which replaces the database's.
    clock: Option<Clock>,
    /// The handle's counters.
    stats: Arc<Counters>,
    /// The runtime on which cancellations and rollbacks are spawned.
    runtime: Handle,
}

struct SchemaName {
    plain: String,
    quoted: String,
}

/// The methods that other crates reach box their futures, so that the driver is compiled here, and not in
/// each of those crates.
impl Connections {
    /// Creates the pool, and connects once to detect a pooler. A pooler's client limit, or a lasting refusal by the
    /// server, also counts as a pooler. A failure to connect is left for the first operation to report.
    pub(crate) fn open<'a>(
        target: &'a Target,
        options: &'a Options,
        stats: Arc<Counters>,
    ) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            // Try a direct connection, which sends settings at its start and reads one back. A pooler either drops the
            // settings, which gives `Error::Pooler`, or refuses the connection with an error code. The code of a server
            // that is only unavailable for now, for example while it starts, is no sign of a pooler.
            let direct = Self::new(target, options, stats.clone(), Some(Sessions::default()));
            let is_refused = match timeout(direct.timeout, direct.pool.get()).await {
                Ok(Err(PoolError::Backend(Error::Pooler))) => true,
                Ok(Err(PoolError::Backend(error))) => {
                    error.is_pooler_limit() || error.code().is_some() && !error.is_unavailable()
                }
                _ => false,
            };

            if is_refused {
                Self::new(target, options, stats, None)
            } else {
                direct
            }
        })
    }

    /// Creates an empty pool. `sessions` is `None` behind a pooler.
    fn new(target: &Target, options: &Options, stats: Arc<Counters>, sessions: Option<Sessions>) -> Self {
        let manager = Manager::new(target.clone(), sessions.is_some(), options);
        // `Lifo` reuses the most recent connection, which is the likeliest to have a statement prepared.
        let pool = Pool::builder(manager)
            .max_size(options.pool_size)
            .queue_mode(QueueMode::Lifo)
            .build()
            .expect("a pool without timeouts of its own needs no runtime");

        // `Options` allows no schema name that would need escaping inside the quotes.
        let quoted = format!("\"{}\"", options.schema);
        let waiting = options.pool_size - options.reserved();
        Self {
            pool,
            sessions,
            wait_permits: Arc::new(Semaphore::new(waiting)),
            lane_permits: Arc::new(Semaphore::new((waiting / 2).max(1))),
            tls: target.tls.clone(),
            timeout: options.operation_timeout,
            schema: Arc::new(SchemaName {
                plain: options.schema.clone(),
                quoted,
            }),
            accepts_unicode: Arc::default(),
            clock: options.clock.clone(),
            stats,
            runtime: Handle::current(),
        }
    }

    /// The schema's name, unquoted.
    pub(crate) fn schema(&self) -> &str {
        &self.schema.plain
    }

    /// Notes the encoding of the database.
    pub(crate) fn set_encoding(&self, encoding: &str) {
        self.accepts_unicode.store(encoding == "UTF8", Relaxed);
    }

    /// The name of a channel in Postgres.
    pub(crate) fn channel_name(&self, channel: &Channel) -> String {
        postgres_name(self.schema(), self.accepts_unicode.load(Relaxed), channel)
    }

    /// Puts the schema's name into a statement or script.
    pub(crate) fn sql(&self, template: &str) -> String {
        template.replace("{schema}", &self.schema.quoted)
    }

    /// The time of the clock that a test drives; `None` where statements read the database's clock (CX-04).
    pub(crate) fn now(&self) -> Option<i64> {
        self.clock.as_ref().map(Clock::now)
    }

    /// Takes a connection from the pool.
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
            Err(_) => Err(self.timed_out(CommitPhase::BeforeCommit)),
        }
    }

    /// Detaches a connection from the pool, and turns off the server's timeouts for it, unless a pooler shares its
    /// session. The pool replaces the connection.
    pub(crate) fn own_connection(&self) -> BoxFuture<'_, Result<Arc<ClientWrapper>, Error>> {
        Box::pin(async move {
            let client = PooledConnection::take(self.connection().await?).client;
            if self.sessions.is_some() {
                let lift = timeouts::lift(SettingScope::Session);
                self.in_time(async { Ok(client.batch_execute(&lift).await?) })
                    .await?;
            }
            Ok(client)
        })
    }

    pub(crate) fn is_behind_pooler(&self) -> bool {
        self.sessions.is_none()
    }

    /// The times for which the server waits for this process before it ends a session.
    pub(crate) fn silence(&self) -> SilenceLimits {
        self.pool.manager().silence
    }

    /// The state that tracks whether another server has become the primary. Its `suspect` reports a read-only
    /// connection, which starts the search for the new primary.
    pub(crate) fn switch_over(&self) -> &SwitchOver {
        &self.pool.manager().switch_over
    }

    /// Returns `true` if the pool's next connection answers that it cannot write.
    pub(crate) async fn is_read_only(&self) -> bool {
        let deadline = self.deadline();
        let Ok(connection) = self.connection_with(Planner::Any, deadline).await else {
            return false;
        };
        if let Ok(Ok(answer)) = timeout_at(deadline, switch_over::is_read_only(&connection)).await {
            return answer;
        }
        // The connection has failed or is silent. Taking it out of the pool and dropping it closes it.
        drop(PooledConnection::take(connection));
        false
    }

    /// Runs a statement that cannot run inside a transaction, on its own connection and without a timeout.
    pub(crate) fn run_alone<'a>(&'a self, template: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let client = self.own_connection().await?;
            let done = client.batch_execute(&self.sql(template)).await;
            done.map_err(|error| Error::statement(error, CommitPhase::Commit))
        })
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

    /// Applies the operation timeout to work on a connection outside the pool.
    pub(crate) async fn in_time<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        timeout(self.timeout, work)
            .await
            .unwrap_or_else(|_| Err(self.timed_out(CommitPhase::BeforeCommit)))
    }

    /// Takes a connection from the pool before `deadline`, with the database's usual planner settings.
    pub(crate) fn connection_by(&self, deadline: Instant) -> BoxFuture<'_, Result<PooledConnection, Error>> {
        Box::pin(async move { self.connection_with(Planner::Usual, deadline).await })
    }

    /// Takes a connection from the pool, and gives its session these settings of the query planner.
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
                Ok(Err(_)) | Err(_) => return Err(self.timed_out(CommitPhase::BeforeCommit)),
            };

            // The server may allow fewer connections than the pool does. So retry after that refusal, as long as the
            // pool has a connection that can come back, and time is left (DB-15).
            let pause = backoff.pause();
            if !error.is_connection_limit()
                || self.pool.status().size == 0
                || Instant::now() + pause >= deadline
            {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    /// Runs a statement that only reads. If its connection was dead, it runs once more on another.
    pub(crate) fn read<'a>(
        &'a self,
        template: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            match self.run(template, parameters, CommitPhase::BeforeCommit).await {
                Err(error) if error.is_lost_connection() => {
                    self.run(template, parameters, CommitPhase::BeforeCommit).await
                }
                other => other,
            }
        })
    }

    /// As [`read`](Self::read), in a transaction with settings of its own, and cancelled after `limit`. It
    /// takes one round trip.
    pub(crate) async fn read_with(
        &self,
        settings: &str,
        limit: Duration,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let begin = format!("{BEGIN} READ ONLY; {settings}");
        self.read_within(limit, (Planner::Usual, Some(&begin)), template, parameters)
            .await
    }

    /// As [`read`](Self::read), with a choice of the planner, and cancelled after `limit`.
    pub(crate) async fn read_planned(
        &self,
        planner: Planner,
        limit: Duration,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        if self.sessions.is_some() {
            return self
                .read_within(limit, (planner, None), template, parameters)
                .await;
        }

        // Behind a pooler, the session may change, so the setting needs a transaction.
        let settings = if planner == Planner::ByIndex { BY_INDEX } else { "" };
        self.read_with(settings, limit, template, parameters).await
    }

    /// Runs a read with this planner, after the SQL in `begin` if there is any. If its connection was dead, it runs
    /// once more on another.
    fn read_within<'a>(
        &'a self,
        limit: Duration,
        (planner, begin): (Planner, Option<&'a str>),
        template: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            let mut is_retry = false;
            loop {
                let connection = self.connection_with(planner, self.deadline()).await?;
                let deadline = Instant::now() + limit.min(self.timeout);

                let rows = self.run_on(
                    connection,
                    begin,
                    template,
                    parameters,
                    deadline,
                    CommitPhase::BeforeCommit,
                );
                match rows.await {
                    Err(error) if error.is_lost_connection() && !is_retry => is_retry = true,
                    other => return other,
                }
            }
        })
    }

    /// Runs a statement that commits by itself, and retries it after a conflict such as a deadlock.
    pub(crate) fn write<'a>(
        &'a self,
        template: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            let deadline = self.deadline();
            loop {
                match self.run(template, parameters, CommitPhase::Commit).await {
                    Err(error) if error.is_conflict() && Instant::now() < deadline => {}
                    other => return other,
                }
            }
        })
    }

    /// As [`write`](Self::write), for a statement that may wait for a held transaction.
    pub(crate) async fn write_waiting(
        &self,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let _permit = self.permit_to_wait(self.deadline()).await?;
        self.write(template, parameters).await
    }

    /// Runs a statement that commits by itself on this connection, and cancels it after `limit`.
    pub(crate) async fn write_within(
        &self,
        connection: PooledConnection,
        limit: Duration,
        template: &str,
    ) -> Result<(), Error> {
        let begin = self.sessions.is_none().then_some(BEGIN);
        let written = self.run_on(
            connection,
            begin,
            template,
            &[],
            Instant::now() + limit,
            CommitPhase::Commit,
        );
        written.await.map(drop)
    }

    /// Runs a statement once, on a pooled connection and within the operation timeout.
    async fn run(
        &self,
        template: &str,
        parameters: &[Parameter<'_>],
        phase: CommitPhase,
    ) -> Result<Vec<Row>, Error> {
        let deadline = self.deadline();
        let connection = self.connection_by(deadline).await?;
        let begin = self.sessions.is_none().then_some(BEGIN);
        self.run_on(connection, begin, template, parameters, deadline, phase)
            .await
    }

    /// Runs a statement by itself, or in a transaction that starts with the SQL in `begin`.
    async fn run_on(
        &self,
        connection: PooledConnection,
        begin: Option<&str>,
        template: &str,
        parameters: &[Parameter<'_>],
        deadline: Instant,
        phase: CommitPhase,
    ) -> Result<Vec<Row>, Error> {
        if let Some(begin) = begin {
            return Box::pin(
                self.run_in_transaction(begin, connection, template, parameters, deadline, phase),
            )
            .await;
        }
        match self.query(&connection, template, parameters, deadline).await {
            Some(answer) => answer.map_err(|error| self.statement_error(connection, error, phase)),
            None => Err(self.give_up(connection, phase)),
        }
    }

    /// Runs a statement between `begin` and a commit. The three are pipelined, so dropping the future leaves
    /// no open transaction.
    async fn run_in_transaction(
        &self,
        begin: &str,
        connection: PooledConnection,
        template: &str,
        parameters: &[Parameter<'_>],
        deadline: Instant,
        phase: CommitPhase,
    ) -> Result<Vec<Row>, Error> {
        let ready = match timeout_at(deadline, self.prepare(&connection, template, parameters)).await {
            Ok(Ok(ready)) => ready,
            Ok(Err(error)) => return Err(self.statement_error(connection, error, CommitPhase::BeforeCommit)),
            Err(_) => return Err(self.give_up(connection, CommitPhase::BeforeCommit)),
        };

        // Behind a pooler, `timeouts` has the `SET LOCAL` statements that each transaction needs.
        let begin = format!("{begin}{}", connection.timeouts);
        // The result of `begin` is not needed: if one of its settings fails, the statement fails too.
        let (_, rows, committed) = join3(
            timeout_at(deadline, connection.batch_execute(&begin)),
            self.send(&connection, &ready, parameters, deadline),
            timeout_at(deadline, connection.batch_execute("COMMIT")),
        )
        .await;

        let (Some(rows), Ok(committed)) = (rows, committed) else {
            return Err(self.give_up(connection, phase));
        };
        rows.and_then(|rows| committed.map(|()| rows))
            .map_err(|error| self.statement_error(connection, error, phase))
    }

    /// Runs a statement on this connection; `None` if the deadline passes.
    fn query<'a>(
        &'a self,
        client: &'a ClientWrapper,
        template: &'a str,
        parameters: &'a [Parameter<'a>],
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Result<Vec<Row>, tokio_postgres::Error>>> {
        Box::pin(async move {
            let ready = timeout_at(deadline, self.prepare(client, template, parameters)).await;
            match ready.ok()? {
                Ok(ready) => self.send(client, &ready, parameters, deadline).await,
                Err(error) => Some(Err(error)),
            }
        })
    }

    /// Makes a statement ready to be [sent](Self::send) together with others.
    pub(crate) async fn prepare(
        &self,
        client: &ClientWrapper,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<ReadyStatement, tokio_postgres::Error> {
        let sql = self.sql(template);
        match &self.sessions {
            Some(sessions) => sessions.prepare(client, sql, parameters).await,
            None => Ok(ReadyStatement::Text(sql)),
        }
    }

    /// As [`prepare`](Self::prepare), for a transaction that holds locks. It prepares a statement at its first use.
    ///
    /// The server frees the locks of a silent client with its idle timer, but that timer stops once the first message
    /// of a request is complete. An unprepared statement sends its parameters in a later message, so a process that
    /// goes silent while it sends them would keep its locks. A prepared statement has them in the first message.
    pub(crate) async fn prepare_under_lock(
        &self,
        client: &ClientWrapper,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<ReadyStatement, tokio_postgres::Error> {
        if self.is_behind_pooler() || parameters.is_empty() {
            return self.prepare(client, template, parameters).await;
        }
        Sessions::keep(client, &self.sql(template), parameters).await
    }

    /// Runs a statement that is ready; `None` if the deadline passes.
    pub(crate) async fn send(
        &self,
        client: &ClientWrapper,
        ready: &ReadyStatement,
        parameters: &[Parameter<'_>],
        deadline: Instant,
    ) -> Option<Result<Vec<Row>, tokio_postgres::Error>> {
        self.stats.statements.increment();
        timeout_at(deadline, ready.run(client, parameters)).await.ok()
    }

    /// The time limit of an operation.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The deadline of an operation that begins now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Cancels the running statement of a connection that did not answer in time, and closes the connection.
    pub(crate) fn give_up(&self, connection: PooledConnection, phase: CommitPhase) -> Error {
        self.cancel(PooledConnection::take(connection).client);
        self.timed_out(phase)
    }

    /// The error of a statement. A lost connection leaves the pool now, because the driver may notice the
    /// loss only later.
    fn statement_error(
        &self,
        connection: PooledConnection,
        error: tokio_postgres::Error,
        phase: CommitPhase,
    ) -> Error {
        let error = Error::statement(error, phase);
        if error.is_lost_connection() {
            drop(PooledConnection::take(connection));
        } else if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            self.switch_over().suspect();
        }
        error
    }

    /// The error for a missed deadline. The outcome is unknown if the statement could commit.
    fn timed_out(&self, phase: CommitPhase) -> Error {
        let outcome = match phase {
            CommitPhase::BeforeCommit => Outcome::Aborted,
            CommitPhase::Commit => Outcome::Unknown,
        };
        Error::Timeout {
            after: self.timeout,
            outcome,
        }
    }

    /// Rolls back the connection's transaction, then returns the connection to the pool. The rollback
    /// continues if the `JoinHandle` is dropped. `permit` comes from `permit_to_wait`, and is released afterwards.
    pub(crate) fn roll_back(
        &self,
        connection: PooledConnection,
        permit: Option<OwnedSemaphorePermit>,
    ) -> JoinHandle<Result<(), Error>> {
        let this = self.clone();
        self.runtime.spawn(async move {
            let _permit = permit;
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
                        this.switch_over().suspect();
                    }
                    Ok(())
                }
                Ok(Err(error)) => {
                    drop(PooledConnection::take(connection));
                    Err(error)
                }
                Err(_) => Err(this.give_up(connection, CommitPhase::BeforeCommit)),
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
