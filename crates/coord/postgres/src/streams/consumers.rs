//! The failures, lag and deletion of consumers (CS-15, CS-18, CI-23).
//!
//! A handler's failure is stored with the offset that was saved at the time, and counts only while the consumer stays there. The SQL
//! function `lag_after` counts a stream's offsets after a given one, including those whose events were trimmed.

use esker_coord_api::{
    ConsumerChange, ConsumerDeletion, ConsumerFailure, ConsumerQuery, ConsumerStatus, Name, StoredConsumer,
    StoredFailure,
};
use esker_db_postgres::{Database, Parameter};
use tokio_postgres::{Row, types::Type};

use super::offsets::ConsumerKey;
use crate::{
    Error,
    queues::job::first_value,
    text::{escape, unescape},
};

const READ: &str = "SELECT c.saved_offset, f.saved_offset, f.failure, c.version, c.paused FROM {schema}.consumers c \
    LEFT JOIN {schema}.consumer_failures f USING (stream, consumer) WHERE stream = $1 AND consumer = $2";
/// Locks the row, so that a change of the version waits for the transaction.
pub(crate) const LOCK_VERSION: &str =
    "SELECT version::text FROM {schema}.consumers WHERE stream = $1 AND consumer = $2 FOR UPDATE";
const CREATE: &str = "INSERT INTO {schema}.consumers (stream, consumer, long_name, saved_offset, version) \
    VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING RETURNING 1";
const SET_VERSION: &str = "WITH changed AS (UPDATE {schema}.consumers \
        SET version = $4, saved_offset = CASE WHEN $5 THEN 0 ELSE saved_offset END \
        WHERE stream = $1 AND consumer = $2 AND version = $3 RETURNING 1), \
    failure AS (DELETE FROM {schema}.consumer_failures WHERE stream = $1 AND consumer = $2 AND EXISTS (TABLE changed)) \
    TABLE changed";
const SET_PAUSED: &str =
    "UPDATE {schema}.consumers SET paused = $3 WHERE stream = $1 AND consumer = $2 RETURNING 1";
const SET_FAILURE: &str = "INSERT INTO {schema}.consumer_failures VALUES ($1, $2, $3, $4) \
    ON CONFLICT (stream, consumer) DO UPDATE SET saved_offset = excluded.saved_offset, failure = excluded.failure";
const DELETE_FAILURE: &str = "DELETE FROM {schema}.consumer_failures WHERE stream = $1 AND consumer = $2";

/// Deletes a consumer and its failure, unless the lock `$3` is held. Returns whether the lock is held, and whether a
/// consumer was deleted.
const DELETE: &str = "WITH held AS (SELECT FROM {schema}.locks \
        WHERE name = $3 AND owner IS NOT NULL AND expires_at > {schema}.clock($4)), \
    failure AS (DELETE FROM {schema}.consumer_failures \
        WHERE stream = $1 AND consumer = $2 AND NOT EXISTS (TABLE held)), \
    deleted AS (DELETE FROM {schema}.consumers \
        WHERE stream = $1 AND consumer = $2 AND NOT EXISTS (TABLE held) RETURNING 1) \
    SELECT EXISTS (TABLE held), EXISTS (TABLE deleted)";

/// Selects up to `$2` consumers. The columns are the stream, the name, the saved offset, the number of stored events
/// after it, the number of all offsets after it, the age of the next event, the failure, the version and the pause. The counts are made
/// after the `LIMIT`, for the selected consumers only.
macro_rules! statuses {
    ($filter:literal, $order:literal) => {
        concat!(
            "SELECT stream, name, saved_offset, coalesce({schema}.lag_after(stream, event_offset - 1), 0), \
                {schema}.lag_after(stream, saved_offset), greatest({schema}.clock($1) - created_at, 0), failure, version, paused \
             FROM (SELECT * FROM (SELECT c.stream, coalesce(c.long_name, c.consumer) COLLATE \"C\" AS name, \
                    c.saved_offset, e.event_offset, e.created_at, f.failure, c.version, c.paused \
                FROM {schema}.consumers c LEFT JOIN {schema}.consumer_failures f USING (stream, consumer, saved_offset) \
                LEFT JOIN LATERAL (SELECT event_offset, created_at FROM {schema}.stream_events \
                    WHERE stream = c.stream AND event_offset > c.saved_offset ORDER BY event_offset LIMIT 1) e ON true \
             ) consumers WHERE ",
            $filter,
            " ORDER BY ",
            $order,
            " LIMIT $2) selected ORDER BY ",
            $order
        )
    };
}
/// The consumers of the stream `$3` whose names follow `$4`.
const OF_STREAM: &str = statuses!("stream = $3 AND name > $4", "name");
const FAILING: &str = statuses!("failure IS NOT NULL", "stream, name");
/// Failing consumers come first, and then those whose next event is oldest.
const SLOWEST: &str = statuses!("true", "failure IS NULL, created_at, stream, name");

/// Reads a consumer's saved offset and its stored failure. Returns `None` if the consumer does not exist.
pub(super) async fn read(
    database: &Database,
    consumer: &ConsumerKey,
) -> Result<Option<StoredConsumer>, Error> {
    let rows = database.read(READ, &consumer.parameters()).await?;
    Ok(rows.first().map(|row| {
        let failure = Option::zip(row.get(1), row.get(2));
        StoredConsumer {
            offset: row.get(0),
            version: row.get(3),
            is_paused: row.get(4),
            failure: failure.map(|(saved_offset, json)| StoredFailure { saved_offset, json }),
        }
    }))
}

/// Returns whether the change has applied.
pub(super) async fn change(
    database: &Database,
    consumer: &ConsumerKey,
    change: ConsumerChange,
) -> Result<bool, Error> {
    let (statement, values): (_, &[Parameter<'_>]) = match &change {
        ConsumerChange::Create { offset, version } => (
            CREATE,
            &[
                (&consumer.long_name, Type::TEXT),
                (offset, Type::INT8),
                (version, Type::INT8),
            ],
        ),
        ConsumerChange::Version { from, to, rewinds } => (
            SET_VERSION,
            &[(from, Type::INT8), (to, Type::INT8), (rewinds, Type::BOOL)],
        ),
        ConsumerChange::Paused(is_paused) => (SET_PAUSED, &[(is_paused, Type::BOOL)]),
    };
    let parameters = [&consumer.parameters(), values].concat();
    Ok(!database.write_waiting(statement, &parameters).await?.is_empty())
}

/// Stores a consumer's failure, or deletes the stored one for `None`.
pub(super) async fn set_failure(
    database: &Database,
    consumer: &ConsumerKey,
    failure: Option<StoredFailure>,
) -> Result<(), Error> {
    let [stream, key] = consumer.parameters();
    match failure {
        Some(StoredFailure { saved_offset, json }) => {
            let parameters = [stream, key, (&saved_offset, Type::INT8), (&json, Type::TEXT)];
            database.write(SET_FAILURE, &parameters).await?
        }
        None => database.write(DELETE_FAILURE, &[stream, key]).await?,
    };
    Ok(())
}

/// Deletes a consumer, unless a worker holds its lock (CS-18).
pub(super) async fn delete(
    database: &Database,
    consumer: &ConsumerKey,
    lock: &Name,
) -> Result<ConsumerDeletion, Error> {
    let [stream, key] = consumer.parameters();
    let parameters = [
        stream,
        key,
        (&lock.as_str(), Type::TEXT),
        (&database.now(), Type::INT8),
    ];

    // The statement waits for a transaction that has saved the consumer's offset.
    let rows = database.write_waiting(DELETE, &parameters).await?;
    let is_running = first_value(&rows)?;
    let was_deleted = rows[0].get(1);
    Ok(match (is_running, was_deleted) {
        (true, _) => ConsumerDeletion::Running,
        (false, true) => ConsumerDeletion::Deleted,
        (false, false) => ConsumerDeletion::Missing,
    })
}

/// Returns the status of up to `limit` consumers that the query selects.
pub(super) async fn statuses(
    database: &Database,
    query: &ConsumerQuery,
    limit: u32,
) -> Result<Vec<ConsumerStatus>, Error> {
    let now = database.now();
    let limit = i64::from(limit);
    let [now, limit]: [Parameter<'_>; 2] = [(&now, Type::INT8), (&limit, Type::INT8)];

    let rows = match query {
        ConsumerQuery::OfStream { stream, after } => {
            let parameters = [
                now,
                limit,
                (&stream.as_str(), Type::TEXT),
                (&escape(after), Type::TEXT),
            ];
            database.read(OF_STREAM, &parameters).await?
        }
        ConsumerQuery::Failing => database.read(FAILING, &[now, limit]).await?,
        ConsumerQuery::Slowest => database.read(SLOWEST, &[now, limit]).await?,
    };
    Ok(rows.iter().map(status).collect())
}

/// Decodes a row with the columns that the macro `statuses!` lists.
fn status(row: &Row) -> ConsumerStatus {
    let unread = row.get(3);
    ConsumerStatus {
        stream: row.get(0),
        name: unescape(row.get(1)),
        offset: row.get(2),
        unread,
        // The events that were trimmed before the consumer read them.
        missed: row.get::<_, i64>(4) - unread,
        lag_s: row.get(5),
        version: row.get(7),
        is_paused: row.get(8),
        failure: row.get::<_, Option<&str>>(6).and_then(ConsumerFailure::from_json),
    }
}
