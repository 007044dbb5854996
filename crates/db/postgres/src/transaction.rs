//! A transaction that its caller holds across awaits (CT-01 to CT-05).

use std::{collections::BTreeSet, mem, sync::Arc};

use deadpool_postgres::ClientWrapper;
use esker_db_api::Channel;
use futures_util::future::BoxFuture;
use futures_util::future::join;
use tokio::{sync::OwnedSemaphorePermit, task::JoinHandle, time::timeout_at};
use tokio_postgres::{Client, Row};

use crate::{
    Error, connections::Parameter, error::Phase, notification::Notification, pool::Object, shared::Shared,
};

/// Fails if the transaction can no longer commit. `COMMIT` alone would not show that: after a failed
/// statement, Postgres rolls back and reports no error.
const CHECK: &str = "SELECT 1";

/// A transaction on a pooled connection, made by [`Database::begin`](crate::Database::begin). Several
/// components can write in it, each through [`query`](Self::query) or [`client`](Self::client).
///
/// Dropping it rolls back (CT-03). So does the server, if it is idle for longer than
/// [`Options::idle_transaction`](crate::Options::idle_transaction) (CT-05). After a failed statement it can
/// only be rolled back, unless a `SAVEPOINT` preceded the statement.
pub struct HeldTransaction {
    shared: Arc<Shared>,
    /// `None` after the connection was closed or returned.
    connection: Option<Object>,
    /// Released after the connection.
    permit: Option<OwnedSemaphorePermit>,
    wakes: BTreeSet<Channel>,
}

impl HeldTransaction {
    /// Begins a transaction, with `mode` appended to `BEGIN`. A transaction that may block others, or be
    /// blocked by them, needs a permit.
    pub(crate) fn begin<'a>(
        shared: &'a Arc<Shared>,
        mode: &'a str,
        permit: Option<OwnedSemaphorePermit>,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let deadline = shared.connections.deadline();
            let connection = shared.connections.connection_by(deadline).await?;
            let begin = format!("BEGIN {mode}{}", connection.timeouts);
            let mut transaction = Self {
                shared: shared.clone(),
                connection: Some(connection),
                permit,
                wakes: BTreeSet::new(),
            };

            // The server ends an idle transaction by itself, even if this process is gone.
            let idle = shared
                .options
                .idle_transaction
                .as_millis()
                .clamp(1, i32::MAX as u128);
            let sql = format!("{begin}; SET LOCAL idle_in_transaction_session_timeout = {idle}");

            let answer = timeout_at(deadline, transaction.client()?.batch_execute(&sql)).await;
            match answer {
                Ok(Ok(())) => Ok(transaction),
                Ok(Err(error)) => Err(Error::statement(error, Phase::BeforeCommit)),
                Err(_) => Err(transaction.give_up(Phase::BeforeCommit)),
            }
        })
    }

    /// Returns `true` if it was begun on this handle, or on a clone of it.
    pub fn is_of(&self, database: &crate::Database) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.shared), database.shared())
    }

    /// The connection of the transaction, for the caller's own statements (CT-02). They must not end the
    /// transaction.
    pub fn client(&self) -> Result<&Client, Error> {
        self.session().map(|client| &**client)
    }

    fn session(&self) -> Result<&ClientWrapper, Error> {
        // A lost connection has rolled the transaction back.
        let connection = self.connection.as_deref().filter(|client| !client.is_closed());
        Ok(connection.ok_or_else(|| self.ended())?)
    }

    /// Gives [`Error::Closed`] after the handle was closed. The transaction itself goes on, so that work
    /// under way can end.
    pub fn check_open(&self) -> Result<(), Error> {
        self.shared.check_open()
    }

    /// The time of the clock that a test drives: see [`Database::now`](crate::Database::now).
    pub fn now(&self) -> Option<i64> {
        self.shared.connections.now()
    }

    /// The schema's name, unquoted.
    pub fn schema(&self) -> &str {
        self.shared.connections.schema()
    }

    /// Runs a statement within the time of an operation. `{schema}` in it becomes the schema's name.
    pub async fn query(&mut self, template: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        let connections = &self.shared.connections;
        let answer = connections.query(self.session()?, template, parameters, connections.deadline());
        match answer.await {
            Some(answer) => answer.map_err(|error| {
                let error = Error::statement(error, Phase::BeforeCommit);
                // The driver may not have noticed the loss yet.
                if error.is_lost_connection() {
                    self.connection.take().map(Object::take);
                }
                error
            }),
            None => Err(self.give_up(Phase::BeforeCommit)),
        }
    }

    /// Wakes the channel's listeners in every process after the commit (CW-05). Wakes of one transaction are
    /// merged.
    pub fn wake(&mut self, channel: Channel) {
        self.wakes.insert(channel);
    }

    /// Notifies the channel with a payload when the transaction commits: see
    /// [`Database::notify`](crate::Database::notify).
    pub async fn notify(&mut self, channel: &Channel, payload: &[u8]) -> Result<(), Error> {
        let channel = self.shared.connections.channel_name(channel);
        let notification = Notification::new(channel, payload)?;
        self.query(Notification::SQL, &notification.parameters())
            .await
            .map(drop)
    }

    /// Runs the end of the transaction in a task of its own. A commit in it is not undone by dropping the
    /// future (CX-10).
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
        self.commit_with(CHECK, &[]).await.map(drop)
    }

    /// Runs a last statement and commits, in one round trip. The statement's locks are therefore never held
    /// while the server waits for this process.
    pub async fn commit_with(
        mut self,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let both = {
            let connections = &self.shared.connections;
            let client = self.session()?;
            let deadline = connections.deadline();
            match timeout_at(deadline, connections.prepare(client, template, parameters)).await {
                Err(_) => return Err(self.give_up(Phase::BeforeCommit)),
                Ok(Err(error)) => return Err(Error::statement(error, Phase::BeforeCommit)),
                Ok(Ok(ready)) => {
                    let last = connections.send(client, &ready, parameters, deadline);
                    let commit = timeout_at(deadline, client.batch_execute("COMMIT"));
                    join(last, commit).await
                }
            }
        };

        let rows = match both {
            (None, _) | (_, Err(_)) => return Err(self.give_up(Phase::Commit)),
            // After a failed statement the commit rolls back. After a lost connection it may have succeeded.
            (Some(Err(error)), _) | (Some(Ok(_)), Ok(Err(error))) => {
                return Err(Error::statement(error, Phase::Commit));
            }
            (Some(Ok(rows)), Ok(Ok(()))) => rows,
        };

        // Return the connection to the pool now, or `Drop` would send a needless rollback.
        drop(self.connection.take());
        self.shared.wakes.wake(mem::take(&mut self.wakes));
        Ok(rows)
    }

    /// Rolls back, and resolves once the locks are released. Dropping the future does not stop the rollback.
    pub async fn rollback(mut self) -> Result<(), Error> {
        self.client()?;
        match self.roll_back() {
            Some(ended) => ended.await.unwrap_or(Err(Error::Lost)),
            None => Err(self.ended()),
        }
    }

    fn roll_back(&mut self) -> Option<JoinHandle<Result<(), Error>>> {
        let connection = self.connection.take()?;
        Some(self.shared.connections.roll_back(connection, self.permit.take()))
    }

    /// Closes a connection that did not answer in time.
    fn give_up(&mut self, phase: Phase) -> Error {
        match self.connection.take() {
            Some(connection) => self.shared.connections.give_up(connection, phase),
            None => self.ended(),
        }
    }

    fn ended(&self) -> Error {
        Error::Ended {
            idle: self.shared.options.idle_transaction,
        }
    }
}

impl Drop for HeldTransaction {
    fn drop(&mut self) {
        drop(self.roll_back());
    }
}
