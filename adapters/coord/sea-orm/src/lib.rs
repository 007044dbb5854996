#![doc = include_str!("../README.md")]

use esker_coord::{
    Effects, Result, Store,
    engine::{BoxFuture, ForeignError, ForeignTransaction},
};
use sea_orm::{
    ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, RuntimeErr, Statement, Value,
    sqlx::error::DatabaseError,
};

/// Joins transactions of `SeaORM`.
pub trait Join {
    /// Joins a transaction in the store's database. Its jobs, events and offsets commit with the transaction, or not at all.
    fn join<'t>(&self, transaction: &'t DatabaseTransaction) -> Result<Effects<'t>>;
}

impl Join for Store {
    fn join<'t>(&self, transaction: &'t DatabaseTransaction) -> Result<Effects<'t>> {
        self.join_foreign(Joined(transaction))
    }
}

struct Joined<'t>(&'t DatabaseTransaction);

impl ForeignTransaction for Joined<'_> {
    fn database(&self) -> &'static str {
        match self.0.get_database_backend() {
            DbBackend::Postgres => "postgres",
            DbBackend::Sqlite => "sqlite",
            _ => "mysql",
        }
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        let values = parameters.iter().map(|text| Value::from(text.map(str::to_owned)));
        let statement = Statement::from_sql_and_values(self.0.get_database_backend(), sql, values);
        Box::pin(async move {
            let row = self.0.query_one_raw(statement).await.map_err(foreign)?;
            row.map_or(Ok(None), |row| row.try_get_by_index(0))
                .map_err(foreign)
        })
    }
}

fn foreign(error: DbErr) -> ForeignError {
    let code = match &error {
        DbErr::Conn(RuntimeErr::SqlxError(error))
        | DbErr::Exec(RuntimeErr::SqlxError(error))
        | DbErr::Query(RuntimeErr::SqlxError(error)) => error
            .as_database_error()
            .and_then(DatabaseError::code)
            .map(Into::into),
        _ => None,
    };
    ForeignError {
        code,
        source: error.into(),
    }
}

/// The example of the latest release's page (REL-06).
#[cfg(doctest)]
#[doc = include_str!("../../../../crates/compatibility/examples/adapters/coord/sea-orm/README.md")]
struct ReleasedReadme;
