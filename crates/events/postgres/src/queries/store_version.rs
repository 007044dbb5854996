//! Reads the store's version from the primary, to validate cached heads. Concurrent queries share one
//! statement. It starts after each of them has asked, so none gets a stale answer.

use esker_db_postgres::{Call, Database, Error};

use super::source::GENERATION;
use crate::{heads::StoreVersion, log};

/// A request for the current version. The answer is `None` if no generation has begun.
pub(crate) struct VersionRequest;

impl Call for VersionRequest {
    type Answer = Option<StoreVersion>;

    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        0
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Option<StoreVersion>>, Error> {
        let sql = format!("SELECT {GENERATION}, last_offset FROM {{schema}}.event_log");
        let rows = log::read_row(database, &sql).await?;
        let row = log::only_row(&rows)?;

        let generation: Option<i64> = row.get(0);
        let offset: i64 = row.get(1);
        Ok(vec![
            generation
                .map(|generation| StoreVersion { generation, offset });
            calls.len()
        ])
    }
}
