//! A schema on PostgreSQL that lasts for one test (WORK-06).

use std::time::Duration;

use anyhow::Context as _;
use esker_db_postgres::{Database, Error, Options};
use tokio::time::timeout;

use crate::store::cannot_open_postgres;

const PREFIX: &str = "esker_test_";

/// The longest wait for the test's own transactions.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `work` between the creation and the removal of the URL's schema. It refuses an existing store.
pub(super) async fn with_schema<T>(
    url: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let open = async |create| {
        Database::open(
            url,
            Options {
                create,
                ..Options::default()
            },
            &[],
        )
        .await
    };
    let database = match open(false).await {
        Err(Error::NoSchema(name)) if name.starts_with(PREFIX) => open(true).await,
        Ok(_) | Err(Error::NoSchema(_)) => {
            anyhow::bail!("a temporary store needs a new schema whose name begins with {PREFIX}")
        }
        Err(error) => Err(error),
    };
    let database = database.with_context(|| cannot_open_postgres(url))?;
    let schema = database.schema();

    let result = work.await;

    let dropping = database.write_waiting("DROP SCHEMA {schema} CASCADE", &[]);
    let dropped = timeout(DROP_TIMEOUT, dropping).await;
    dropped.with_context(|| {
        format!("the schema {schema} may stay, because the test has left a transaction open")
    })??;
    database.close().await;
    result
}
