//! Reads the newest offsets of many streams in one statement, for the safety polls of idle subscriptions (CS-32).

use esker_coord_api::Name;
use esker_db_postgres::{Call, Database, Error};
use tokio_postgres::types::Type;

const NEWEST_OFFSETS: &str = "SELECT coalesce((SELECT s.last_offset FROM {schema}.streams s WHERE s.name = n.name), 0) \
    FROM unnest($1) WITH ORDINALITY AS n (name, rank) ORDER BY n.rank";

pub(crate) struct NewestOffset(pub(crate) Name);

impl Call for NewestOffset {
    type Answer = i64;

    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        1
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<i64>, Error> {
        let streams: Vec<&str> = calls.iter().map(|call| call.0.as_str()).collect();
        let rows = database
            .read(NEWEST_OFFSETS, &[(&streams, Type::TEXT_ARRAY)])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}
