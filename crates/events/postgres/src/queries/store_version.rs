//! Asks the primary for its state. Queries that ask at the same time share a statement, which begins after each of them has asked.

use esker_db_postgres::{Call, Database, Error};

use super::source::GENERATION;
use crate::{heads::StoreVersion, log};

/// The question. Its answer is `None` if no generation has begun.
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
        let (generation, offset): (Option<i64>, i64) = (row.get(0), row.get(1));
        Ok(vec![
            generation
                .map(|generation| StoreVersion { generation, offset });
            calls.len()
        ])
    }
}
