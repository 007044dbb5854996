#![doc = include_str!("../README.md")]

use esker_coord::{
    Effects, Result, Store,
    engine::{BoxFuture, ForeignError, ForeignTransaction},
};
use sqlx::{PgConnection, error::DatabaseError};

/// Joins transactions of sqlx.
pub trait Join {
    /// Joins the transaction that is open on this connection, in the store's database. Its jobs, events and offsets commit with
    /// the transaction, or not at all.
    fn join<'t>(&self, connection: &'t mut PgConnection) -> Result<Effects<'t>>;
}

impl Join for Store {
    fn join<'t>(&self, connection: &'t mut PgConnection) -> Result<Effects<'t>> {
        self.join_foreign(Joined(connection))
    }
}

struct Joined<'t>(&'t mut PgConnection);

impl ForeignTransaction for Joined<'_> {
    fn database(&self) -> &'static str {
        "postgres"
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, std::result::Result<Option<String>, ForeignError>> {
        let query = sqlx::query_scalar::<_, Option<String>>(sql);
        let query = parameters.iter().fold(query, |query, text| query.bind(*text));
        Box::pin(async move {
            let found = query.fetch_optional(&mut *self.0).await;
            found.map(Option::flatten).map_err(|error| ForeignError {
                code: error
                    .as_database_error()
                    .and_then(DatabaseError::code)
                    .map(Into::into),
                source: error.into(),
            })
        })
    }
}

/// The example of the latest release's page (REL-06).
#[cfg(doctest)]
#[doc = include_str!("../../../crates/compatibility/examples/adapters/sqlx-0.8/README.md")]
struct ReleasedReadme;
