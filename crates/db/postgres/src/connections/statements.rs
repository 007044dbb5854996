//! Runs single statements on pooled connections.
//!
//! The `read` and `write` methods end in `run_on`. It sends a statement by itself, or between `BEGIN` and `COMMIT` if it
//! needs settings, as each does behind a pooler. Either way it takes one round trip once the statement is prepared.
//!
//! A read is repeated once if its connection was dead. A write is repeated only after a conflict, because a write
//! whose answer is lost may have been committed.

use std::time::Duration;

use futures_util::future::{BoxFuture, join3};
use tokio::time::{Instant, timeout_at};
use tokio_postgres::{Row, error::SqlState};

use super::{Connections, Parameter};
use crate::{BY_INDEX, Error, Planner, error::CommitPhase, pool::PooledConnection};

/// Begins a transaction, whatever the database's default isolation level is.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";

impl Connections {
    /// Runs a statement that only reads. If its connection was dead, it runs once more on another.
    pub(crate) fn read<'a>(
        &'a self,
        template: &'a str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            match self
                .run_once(template, parameters, CommitPhase::BeforeCommit)
                .await
            {
                Err(error) if error.is_lost_connection() => {
                    self.run_once(template, parameters, CommitPhase::BeforeCommit)
                        .await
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
        self.read_within(limit, Planner::Usual, Some(&begin), template, parameters)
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
        if !self.is_behind_pooler() {
            return self.read_within(limit, planner, None, template, parameters).await;
        }

        // Behind a pooler, the session may change, so the setting needs a transaction.
        let settings = if planner == Planner::ByIndex { BY_INDEX } else { "" };
        self.read_with(settings, limit, template, parameters).await
    }

    /// Runs a read that is cancelled after `limit`. If its connection was dead, it runs once more on another.
    fn read_within<'a>(
        &'a self,
        limit: Duration,
        planner: Planner,
        begin: Option<&'a str>,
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
                match self.run_once(template, parameters, CommitPhase::Commit).await {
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
        let begin = self.begin_behind_pooler();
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

    /// A pooler may change the session, so each statement needs a transaction that carries the handle's settings.
    fn begin_behind_pooler(&self) -> Option<&'static str> {
        self.is_behind_pooler().then_some(BEGIN)
    }

    /// Takes a connection and runs a statement on it, both within the operation timeout.
    async fn run_once(
        &self,
        template: &str,
        parameters: &[Parameter<'_>],
        phase: CommitPhase,
    ) -> Result<Vec<Row>, Error> {
        let deadline = self.deadline();
        let connection = self.connection_by(deadline).await?;
        let begin = self.begin_behind_pooler();
        self.run_on(connection, begin, template, parameters, deadline, phase)
            .await
    }

    /// Runs a statement by itself, or in a transaction that starts with the SQL in `begin`. `phase` says whether
    /// the statement may commit anything, which makes its outcome unknown if the answer is lost.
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
        match self
            .prepare_and_send(&connection, template, parameters, deadline)
            .await
        {
            Some(answer) => answer.map_err(|error| self.handle_failure(connection, error, phase)),
            None => Err(self.cancel_timed_out(connection, phase)),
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
            Ok(Err(error)) => return Err(self.handle_failure(connection, error, CommitPhase::BeforeCommit)),
            Err(_) => return Err(self.cancel_timed_out(connection, CommitPhase::BeforeCommit)),
        };

        let begin = format!("{begin}{}", connection.local_settings);
        // The result of `begin` is not needed: if one of its settings fails, the statement fails too.
        let (_, rows, committed) = join3(
            timeout_at(deadline, connection.batch_execute(&begin)),
            self.send(&connection, &ready, parameters, deadline),
            timeout_at(deadline, connection.batch_execute("COMMIT")),
        )
        .await;

        let (Some(rows), Ok(committed)) = (rows, committed) else {
            return Err(self.cancel_timed_out(connection, phase));
        };
        rows.and_then(|rows| committed.map(|()| rows))
            .map_err(|error| self.handle_failure(connection, error, phase))
    }

    /// Runs a statement that no transaction may contain, such as `VACUUM`. It gets its own connection, and no timeout.
    pub(crate) fn run_outside_transaction<'a>(
        &'a self,
        template: &'a str,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let client = self.detached_connection().await?;
            let done = client.batch_execute(&self.sql(template)).await;
            done.map_err(|error| Error::statement(error, CommitPhase::Commit))
        })
    }

    /// Converts a statement's error. A lost connection leaves the pool now, because the driver may notice the loss only
    /// later. A read-only server is reported, because the primary may have moved.
    fn handle_failure(
        &self,
        connection: PooledConnection,
        error: tokio_postgres::Error,
        phase: CommitPhase,
    ) -> Error {
        let error = Error::statement(error, phase);
        if error.is_lost_connection() {
            drop(PooledConnection::detach(connection));
        } else if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            self.switch_over().report_read_only();
        }
        error
    }
}
