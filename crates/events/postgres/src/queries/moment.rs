//! Asks the primary for its state. Queries that ask at the same time share a statement, which begins after each of them has asked.

use esker_db_postgres::{Call, Database, Error};

use super::source::ERA;
use crate::{heads::Moment, log};

/// The question. Its answer is `None` if no era has begun.
pub(crate) struct Now;

impl Call for Now {
    type Answer = Option<Moment>;

    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        0
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Option<Moment>>, Error> {
        let sql = format!("SELECT {ERA}, last_offset FROM {{schema}}.event_log");
        let rows = log::read_row(database, &sql).await?;
        let row = log::only_row(&rows)?;
        let (era, offset): (Option<i64>, i64) = (row.get(0), row.get(1));
        Ok(vec![era.map(|era| Moment { era, offset }); calls.len()])
    }
}
