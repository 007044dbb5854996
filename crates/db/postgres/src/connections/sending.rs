//! Prepares and sends a statement in two steps, so that callers can pipeline it with `BEGIN` and `COMMIT`.

use deadpool_postgres::ClientWrapper;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::Row;

use super::{Connections, Parameter, Route};
use crate::sessions::{ReadyStatement, StatementPreparer};

impl Connections {
    /// Returns `None` if the deadline passes.
    pub(super) fn prepare_and_send<'a>(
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
        match &self.route {
            Route::Direct(preparer) => preparer.prepare(client, sql, parameters).await,
            Route::Pooler => Ok(ReadyStatement::Text(sql)),
        }
    }

    /// As [`prepare`](Self::prepare), for a transaction that holds locks. It prepares a statement at its first use.
    ///
    /// The server frees the locks of a silent client with its idle timer, but that timer stops once the first message
    /// of a request is complete. An unprepared statement sends its parameters in a later message, so a process that
    /// goes silent while it sends them would keep its locks. A prepared statement has them in the first message.
    pub(crate) async fn prepare_at_first_use(
        &self,
        client: &ClientWrapper,
        template: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<ReadyStatement, tokio_postgres::Error> {
        if self.is_behind_pooler() || parameters.is_empty() {
            return self.prepare(client, template, parameters).await;
        }
        StatementPreparer::prepare_cached(client, &self.sql(template), parameters).await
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
}
