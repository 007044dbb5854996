//! A transaction that spans several awaits, in any [`TransactionMode`] (CT-01 to CT-05).
//!
//! Requests are pipelined to save round trips: `BEGIN` goes out with the first statements, and
//! `COMMIT` with the last.
//!
//! A short transaction has a brief idle timeout. While this process is alive, a task *pings* its connection, which
//! restarts that timer.
//!
//! # Invariants
//!
//! - Each transaction has an idle timeout on the server, so its locks are freed even if this
//!   process freezes (`silence.rs`).
//! - A connection returns to the pool only after its transaction has ended. One that is lost, or
//!   that misses an operation's deadline, is closed instead.
//! - Wakes are sent only after a successful commit.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use deadpool_postgres::ClientWrapper;
use esker_db_api::Channel;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join, join_all},
};
use tokio::{
    sync::OwnedSemaphorePermit,
    task::JoinHandle,
    time::{Instant, timeout_at},
};
use tokio_postgres::{Client, Row};

use crate::{
    Database, Error, connections::Parameter, error::CommitPhase, notification::Notification,
    pool::PooledConnection, sessions::ReadyStatement, shared::Shared, silence::Pings,
};

/// Fails if the transaction can no longer commit. `COMMIT` alone would not show that: after a failed
/// statement, Postgres rolls back and reports no error.
const CHECK_NOT_ABORTED: &str = "SELECT 1";

/// A transaction on a pooled connection, made by [`Database::begin`]. Several
/// components can write in it, each through [`query`](Self::query) or [`client`](Self::client).
///
/// Dropping it rolls back (CT-03). So does the server, if it is idle for longer than
/// [`Options::idle_transaction`](crate::Options::idle_transaction) (CT-05). After a failed statement it can
/// only be rolled back, unless a `SAVEPOINT` preceded the statement.
pub struct OpenTransaction {
    shared: Arc<Shared>,
    /// `None` after the connection was closed or returned.
    connection: Option<PooledConnection>,
    /// `Some` while the transaction is short and has its connection.
    pings: Option<Pings>,
    /// The server's idle timeout, for [`Error::Ended`].
    idle_limit: Duration,
    /// From `Connections::permit_to_wait`. It is released after the connection.
    wait_permit: Option<OwnedSemaphorePermit>,
    channels_to_wake: BTreeSet<Channel>,
}

/// Who owns a transaction, and so how long it may be idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionMode {
    /// An application holds it, and may block its thread meanwhile (CT-05).
    Held,
    /// Esker's own. The server ends it soon after this process goes silent (DB-39).
    Short,
    /// It only reads, all from one snapshot.
    Snapshot,
}

impl TransactionMode {
    fn isolation(self) -> &'static str {
        match self {
            Self::Held | Self::Short => "READ COMMITTED",
            Self::Snapshot => "REPEATABLE READ READ ONLY",
        }
    }
}

/// A template and its parameters.
type Query<'q> = (&'q str, &'q [Parameter<'q>]);

/// A transaction, and the rows of each of its first queries.
type Begun = (OpenTransaction, Vec<Vec<Row>>);

/// The driver's answer to a request, or `None` if the request has timed out.
type Answer<T> = Option<Result<T, tokio_postgres::Error>>;

/// Begins a transaction with some `SET LOCAL` statements, and runs its first queries in the same round trip.
pub async fn begin_with_queries(
    database: &Database,
    mode: TransactionMode,
    settings: &str,
    queries: &[Query<'_>],
) -> Result<Begun, Error> {
    OpenTransaction::begin_with_queries(database.shared(), mode, settings, None, queries).await
}

/// Begins a short transaction that may wait for a held one, and so must not use the pool's reserved connections.
pub async fn begin_short_waiting(database: &Database) -> Result<OpenTransaction, Error> {
    let shared = database.shared();
    let wait_permit = shared.connections.permit_to_wait(shared.connections.deadline());
    OpenTransaction::begin(shared, TransactionMode::Short, "", Some(wait_permit.await?)).await
}

/// Gives a short transaction the limits of one that an application holds. It does not wait for the server.
pub fn hold_longer(transaction: &mut OpenTransaction) {
    // Dropping the pings stops them. A transaction without pings already has the longer limits.
    let (Some(_pings), Some(connection)) = (transaction.pings.take(), &transaction.connection) else {
        return;
    };
    let limits = transaction.shared.connections.silence();
    transaction.idle_limit = limits.held;
    // The first poll queues the statements. If the connection has failed, the next call says so.
    let _pending = connection
        .batch_execute(&limits.for_held(connection.has_tcp_timeout))
        .now_or_never();
}

impl OpenTransaction {
    /// Begins a transaction. `settings` has `SET LOCAL` statements, or is empty. A transaction that is held, or may wait
    /// for a held one, needs a `wait_permit`, so that such transactions cannot take the whole pool.
    pub(crate) async fn begin(
        shared: &Arc<Shared>,
        mode: TransactionMode,
        settings: &str,
        wait_permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Self, Error> {
        let (transaction, _) = Self::begin_with_queries(shared, mode, settings, wait_permit, &[]).await?;
        Ok(transaction)
    }

    /// Begins a transaction and runs its first queries. If the connection was dead, this tries once more on another
    /// (DB-44).
    fn begin_with_queries<'a>(
        shared: &'a Arc<Shared>,
        mode: TransactionMode,
        settings: &'a str,
        wait_permit: Option<OwnedSemaphorePermit>,
        queries: &'a [Query<'a>],
    ) -> BoxFuture<'a, Result<Begun, Error>> {
        Box::pin(async move {
            let deadline = shared.connections.deadline();
            let mut transaction = Self {
                shared: shared.clone(),
                connection: None,
                pings: None,
                idle_limit: shared.options.idle_transaction,
                wait_permit,
                channels_to_wake: BTreeSet::new(),
            };

            let mut is_retry = false;
            loop {
                transaction.connection = Some(shared.connections.connection_by(deadline).await?);
                let answer = transaction.send_begin(mode, settings, queries, deadline);
                let answer = timeout_at(deadline, answer).await.ok().flatten();
                match transaction.disconnect_if_lost(answer) {
                    Err(error) if error.is_lost_connection() && !is_retry => is_retry = true,
                    other => return Ok((transaction, other?)),
                }
            }
        })
    }

    /// Sends `BEGIN` and the first statements together, and starts the pings of a short transaction.
    async fn send_begin(
        &mut self,
        mode: TransactionMode,
        settings: &str,
        queries: &[Query<'_>],
        deadline: Instant,
    ) -> Answer<Vec<Vec<Row>>> {
        let connections = &self.shared.connections;
        let connection = self
            .connection
            .as_ref()
            .expect("the caller has taken a connection");
        let mut statements = Vec::with_capacity(queries.len());
        for (template, parameters) in queries {
            let ready = connections.prepare_at_first_use(connection, template, parameters);
            match ready.await {
                Ok(ready) => statements.push((ready, *parameters)),
                Err(error) => return Some(Err(error)),
            }
        }

        let limits = connections.silence();
        let set_idle_timeout = if mode == TransactionMode::Short {
            let client = connection.client.clone();
            self.pings = Some(Pings::start(&self.shared.runtime, client, limits));
            self.idle_limit = limits.short;
            limits.for_short()
        } else {
            limits.for_held(connection.has_tcp_timeout)
        };
        let begin = format!(
            "BEGIN ISOLATION LEVEL {}; {settings}{}; {set_idle_timeout}",
            mode.isolation(),
            connection.local_settings
        );

        // The first poll of each future queues its request, so they are sent in this order.
        let answers = statements
            .iter()
            .map(|(ready, parameters)| connections.send(connection, ready, parameters, deadline));
        let (started, answers) = join(connection.batch_execute(&begin), join_all(answers)).await;
        if let Err(error) = started {
            return Some(Err(error));
        }
        // The first statement that has failed or timed out decides.
        let rows: Result<Option<_>, _> = answers.into_iter().map(Option::transpose).collect();
        rows.transpose()
    }

    /// Returns `true` if it was begun on this handle, or on a clone of it.
    pub fn is_of(&self, database: &Database) -> bool {
        Arc::ptr_eq(&self.shared, database.shared())
    }

    /// The connection of the transaction, for the caller's own statements (CT-02). They must not end the
    /// transaction.
    pub fn client(&self) -> Result<&Client, Error> {
        self.use_connection().map(|client| &**client)
    }

    /// Returns the connection and keeps the pings going. Fails with `Error::Ended` if the connection is gone.
    fn use_connection(&self) -> Result<&ClientWrapper, Error> {
        self.note_use();
        // A lost connection has rolled the transaction back.
        let connection = self.connection.as_deref().filter(|client| !client.is_closed());
        Ok(connection.ok_or_else(|| self.ended_error())?)
    }

    /// Gives [`Error::Closed`] after the handle was closed. The transaction itself goes on, so that work
    /// under way can end.
    pub fn check_open(&self) -> Result<(), Error> {
        self.shared.check_open()
    }

    /// The time of the clock that a test drives: see [`Database::now`].
    pub fn now(&self) -> Option<i64> {
        self.shared.connections.now()
    }

    /// The schema's name, unquoted.
    pub fn schema(&self) -> &str {
        self.shared.connections.schema()
    }

    /// Runs a statement, and fails if it exceeds the handle's timeout. `{schema}` in it becomes the schema's name.
    pub async fn query(&mut self, template: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        let connections = &self.shared.connections;
        let client = self.use_connection()?;
        let deadline = connections.deadline();
        let answer = match timeout_at(deadline, self.prepare(client, template, parameters)).await {
            Ok(Ok(ready)) => connections.send(client, &ready, parameters, deadline).await,
            Ok(Err(error)) => Some(Err(error)),
            Err(_) => None,
        };
        self.disconnect_if_lost(answer)
    }

    /// A short transaction prepares each statement on the server, even at its first use. The idle timer does not run
    /// during the parameters of an unprepared one, so a process that froze while sending them would keep its locks.
    fn prepare<'a>(
        &'a self,
        client: &'a ClientWrapper,
        template: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<ReadyStatement, tokio_postgres::Error>> {
        let connections = &self.shared.connections;
        if self.is_short() {
            Box::pin(connections.prepare_at_first_use(client, template, parameters))
        } else {
            Box::pin(connections.prepare(client, template, parameters))
        }
    }

    /// Turns an answer into a result. The connection is closed if it has failed, or if the request has timed out.
    fn disconnect_if_lost<T>(&mut self, answer: Answer<T>) -> Result<T, Error> {
        self.note_use();
        let Some(answer) = answer else {
            return Err(self.cancel_timed_out(CommitPhase::BeforeCommit));
        };
        answer.map_err(|error| {
            let error = Error::statement(error, CommitPhase::BeforeCommit);
            // The driver may not have noticed the loss yet.
            if error.is_lost_connection() {
                self.stop_pings_and_take_connection()
                    .map(PooledConnection::detach);
            }
            error
        })
    }

    /// Turns `false` with [`hold_longer`], and when the connection is gone.
    fn is_short(&self) -> bool {
        self.pings.is_some()
    }

    /// Keeps the pings going. They stop once the transaction is unused for about as long as a held one may be idle.
    fn note_use(&self) {
        if let Some(pings) = &self.pings {
            pings.note_use();
        }
    }

    fn stop_pings_and_take_connection(&mut self) -> Option<PooledConnection> {
        self.pings = None;
        self.connection.take()
    }

    /// Wakes the channel's listeners in every process after the commit (CW-05). Wakes of one transaction are
    /// merged.
    pub fn wake(&mut self, channel: Channel) {
        self.channels_to_wake.insert(channel);
    }

    /// Notifies the channel with a payload when the transaction commits: see [`Database::notify`].
    pub async fn notify(&mut self, channel: &Channel, payload: &[u8]) -> Result<(), Error> {
        let channel = self.shared.connections.channel_name(channel);
        let notification = Notification::new(channel, payload)?;
        self.query(Notification::SQL, &notification.parameters())
            .await
            .map(drop)
    }

    /// Passes the transaction to `work`, which should commit it, and runs that in a task of its own. Dropping the
    /// returned future does not cancel the commit (CX-10).
    pub async fn end_with<T, E, F>(self, work: impl FnOnce(Self) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let shared = self.shared.clone();
        shared.run(work(self)).await
    }

    /// Commits. The work is durable when this resolves. Dropping the future may roll back, except within
    /// [`end_with`](Self::end_with).
    pub async fn commit(self) -> Result<(), Error> {
        self.commit_with(CHECK_NOT_ABORTED, &[]).await.map(drop)
    }

    /// Runs a last statement and commits, in one round trip. The statement's locks are therefore never held
    /// while the server waits for this process.
    pub async fn commit_with(
        mut self,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let (last_statement, commit) = {
            let connections = &self.shared.connections;
            let client = self.use_connection()?;
            let deadline = connections.deadline();
            let ready = match timeout_at(deadline, self.prepare(client, template, parameters)).await {
                Ok(Ok(ready)) => ready,
                Ok(Err(error)) => return Err(Error::statement(error, CommitPhase::BeforeCommit)),
                Err(_) => return Err(self.cancel_timed_out(CommitPhase::BeforeCommit)),
            };

            // Behind a pooler, a ping after the commit would occupy a session.
            if let Some(pings) = &self.pings {
                pings.stop();
            }
            let last = connections.send(client, &ready, parameters, deadline);
            let commit = timeout_at(deadline, client.batch_execute("COMMIT"));
            join(last, commit).await
        };

        let rows = match (last_statement, commit.ok()) {
            // One of them has timed out.
            (None, _) | (_, None) => return Err(self.cancel_timed_out(CommitPhase::Commit)),
            // After a failed statement the commit rolls back. After a lost connection it may have succeeded.
            (Some(Err(error)), _) | (Some(Ok(_)), Some(Err(error))) => {
                return Err(Error::statement(error, CommitPhase::Commit));
            }
            (Some(Ok(rows)), Some(Ok(()))) => rows,
        };

        // Return the connection to the pool now, or `Drop` would send a needless rollback.
        drop(self.stop_pings_and_take_connection());
        self.shared.wakes.wake(mem::take(&mut self.channels_to_wake));
        Ok(rows)
    }

    /// Rolls back, and resolves once the locks are released. Dropping the future does not stop the rollback.
    pub async fn rollback(mut self) -> Result<(), Error> {
        // This fails if the connection was lost, and the transaction with it.
        self.client()?;
        match self.spawn_rollback() {
            Some(rollback) => rollback.await.unwrap_or(Err(Error::Lost)),
            None => Err(self.ended_error()),
        }
    }

    /// Returns `None` if the transaction has no connection any more.
    fn spawn_rollback(&mut self) -> Option<JoinHandle<Result<(), Error>>> {
        let connection = self.stop_pings_and_take_connection()?;
        Some(
            self.shared
                .connections
                .spawn_rollback(connection, self.wait_permit.take()),
        )
    }

    /// Cancels the running statement, closes the connection, and returns the error for the timeout.
    fn cancel_timed_out(&mut self, phase: CommitPhase) -> Error {
        match self.stop_pings_and_take_connection() {
            Some(connection) => self.shared.connections.cancel_timed_out(connection, phase),
            None => self.ended_error(),
        }
    }

    fn ended_error(&self) -> Error {
        Error::Ended {
            idle: self.idle_limit,
        }
    }
}

impl Drop for OpenTransaction {
    fn drop(&mut self) {
        drop(self.spawn_rollback());
    }
}
