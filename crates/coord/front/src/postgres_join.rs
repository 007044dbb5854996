//! Joins transactions of tokio-postgres (CJ-01).

use esker_coord_postgres::tokio_postgres::{Transaction, types::Type};
use esker_coord_runtime::{BoxFuture, Effects, ForeignError, ForeignTransaction, Result, Store};

/// Joins transactions of tokio-postgres (CJ-01).
pub trait Join {
    /// Joins a transaction that the application has opened on the store's database. Jobs, events and offsets commit with it.
    fn join<'t>(&self, transaction: &'t mut Transaction<'_>) -> Result<Effects<'t>>;
}

impl Join for Store {
    fn join<'t>(&self, transaction: &'t mut Transaction<'_>) -> Result<Effects<'t>> {
        self.join_foreign(TokioPostgresTransaction(transaction))
    }
}

/// Adapts a transaction of tokio-postgres to the driver-independent `ForeignTransaction`.
struct TokioPostgresTransaction<'t, 'c>(&'t Transaction<'c>);

impl ForeignTransaction for TokioPostgresTransaction<'_, '_> {
    fn database(&self) -> &'static str {
        "postgres"
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        Box::pin(async move {
            let typed: Vec<_> = parameters.iter().map(|text| (text as _, Type::TEXT)).collect();
            let rows = self.0.query_typed(sql, &typed).await;
            let answer = rows.and_then(|rows| rows.first().map_or(Ok(None), |row| row.try_get(0)));
            answer.map_err(|error| ForeignError {
                code: error.code().map(|state| state.code().to_owned()),
                source: error.into(),
            })
        })
    }
}
