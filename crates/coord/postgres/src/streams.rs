//! Reads and trims streams (CS-*). `append.rs` writes them, and `offsets.rs` and `consumers.rs` have their consumers.

pub(crate) mod append;
pub(crate) mod consumers;
mod engine;
pub(crate) mod newest_offsets;
pub(crate) mod offsets;

use esker_coord_api::{Budget, Name, Payload, ReadFrom, StreamEvent};
use esker_db_postgres::{Database, Parameter};
use tokio_postgres::{Row, types::Type};

use crate::{
    Error,
    queues::job::first_value,
    text::{IndexKey, unescape},
};

/// A batch has a limited weight. Each event or job weighs 1, and so do this many bytes of payload.
pub(crate) const BYTES_PER_ITEM: usize = 4096;

/// The most payload bytes that one reply or transaction collects before it stops (CX-05, CD-03).
#[expect(clippy::cast_possible_wrap, reason = "the limit is small")]
pub(crate) const MAX_BYTES: i64 = Budget::BYTES as i64;

/// Reads a page of one job's changes from its queue's journal.
const JOB_CHANGES: &str = "SELECT e.event_offset, e.created_at, e.key, e.payload FROM {schema}.stream_events e \
    WHERE e.job_id = $2 AND e.event_offset > $3 AND e.stream = $1 ORDER BY e.event_offset LIMIT 256";

pub(crate) async fn job_changes(
    database: &Database,
    journal: Name,
    job: i64,
    after: i64,
) -> Result<Vec<StreamEvent>, Error> {
    let parameters = [
        (&journal.as_str() as _, Type::TEXT),
        (&job as _, Type::INT8),
        (&after as _, Type::INT8),
    ];
    let rows = database.read(JOB_CHANGES, &parameters).await?;
    Ok(StreamRead::new(journal.clone(), ReadFrom::After(after), rows.len()).events(&rows))
}

/// A read of a stream, for [`Database::read`] or a transaction.
pub(crate) struct StreamRead {
    stream: Name,
    /// The stream's name as a parameter of the statement.
    name: String,
    /// The offset after which the read begins.
    after: i64,
    /// The [`IndexKey`] of a consumer. If it is set, the read begins after that consumer's saved offset instead.
    consumer: Option<String>,
    limit: i64,
}

impl StreamRead {
    pub(crate) const SQL: &'static str = "SELECT * FROM {schema}.read_events($1, $2, $3, $4, $5)";

    pub(crate) fn new(stream: Name, from: ReadFrom, limit: usize) -> Self {
        let (after, consumer) = match from {
            ReadFrom::After(offset) => (offset, None),
            ReadFrom::Saved(consumer) => (0, Some(IndexKey::of(consumer.as_str()).key.into_owned())),
        };
        Self {
            name: stream.to_string(),
            stream,
            after,
            consumer,
            limit: i64::try_from(limit).unwrap_or(i64::MAX),
        }
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 5] {
        [
            (&self.name, Type::TEXT),
            (&self.after, Type::INT8),
            (&self.consumer, Type::TEXT),
            (&self.limit, Type::INT8),
            (&MAX_BYTES, Type::INT8),
        ]
    }

    pub(crate) fn events(&self, rows: &[Row]) -> Vec<StreamEvent> {
        let event = |row: &Row| StreamEvent {
            offset: row.get(0),
            stream: self.stream.clone(),
            created_at: row.get(1),
            key: row.get::<_, Option<String>>(2).map(unescape),
            payload: Payload::from(row.get::<_, Vec<u8>>(3)),
        };
        rows.iter().map(event).collect()
    }
}

const TRIM: &str = "WITH trimmed AS (DELETE FROM {schema}.stream_events WHERE stream = $1 AND event_offset <= $2 RETURNING 1) \
    SELECT count(*) FROM trimmed";

/// Deletes the stream's events up to an offset.
pub(crate) async fn trim(database: &Database, stream: &Name, horizon: i64) -> Result<u64, Error> {
    let rows = database
        .write(TRIM, &[(&stream.as_str(), Type::TEXT), (&horizon, Type::INT8)])
        .await?;
    Ok(u64::try_from(first_value::<i64>(&rows)?).unwrap_or(0))
}
