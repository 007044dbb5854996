//! Passes a job's result to its queue's journal and to its parent. Most jobs have neither, which one read shows for many.

use std::borrow::Cow;

use esker_coord_api::{Claim, Name};
use esker_db_postgres::{Call, Database, Error};
use tokio_postgres::types::Type;

use super::job::{first_value, with_claim};

const WITH_READERS: &str = "SELECT {schema}.jobs_with_readers($1)";
const REPORT: &str = "SELECT {schema}.report($1, $2, $3, $4, $5, $6::text::json)";

pub(crate) struct ReportResult {
    pub(crate) queue: Name,
    pub(crate) claim: Claim,
    pub(crate) json: String,
}

impl Call for ReportResult {
    type Answer = ();

    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        1
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<()>, Error> {
        for call in calls {
            let json = [(&call.json as _, Type::TEXT)];
            with_claim(database, REPORT, &call.queue, &call.claim, &json).await?;
        }
        Ok(vec![(); calls.len()])
    }

    /// Each job that has a reader goes to its lane, and is written there.
    async fn run_unless_held(database: &Database, calls: &[&Self]) -> Result<Vec<Option<()>>, Error> {
        let jobs: Vec<_> = calls.iter().map(|call| call.claim.id).collect();
        let rows = database.read(WITH_READERS, &[(&jobs, Type::INT8_ARRAY)]).await?;
        let with_readers: Vec<i64> = first_value(&rows)?;
        Ok(jobs
            .iter()
            .map(|job| (!with_readers.contains(job)).then_some(()))
            .collect())
    }

    fn lane(&self) -> Option<Cow<'_, str>> {
        Some(self.claim.id.to_string().into())
    }
}
