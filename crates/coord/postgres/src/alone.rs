//! The statements for a batch of one job or event. They do without arrays, which cost the server more than one row does.
//!
//! Each covers the usual case only. Otherwise it changes nothing, and the statement for batches follows.
//!
//! The server may read all names of queues or streams while it believes that they are few. Its next `ANALYZE` corrects that.

use esker_coord_api::{CheckedJob, Claim, Name, NewEvent, Start};
use esker_db_postgres::{Database, Error};
use tokio_postgres::types::Type;

use crate::{job::one, text::escape};

/// The statement is a transaction of its own, so `now()` is the present.
const ENQUEUE: &str = "INSERT INTO {schema}.jobs (id, queue, run_at, created_at, priority, max_attempts, visibility_timeout_s, \
        backoff_base_s, dead_letter_retention_s, payload, trace_context, in_journal) \
    SELECT nextval('{schema}.job_id'), $2, now_s, now_s, $3, $4, $5, $6, $7, $8, $9, keeps_journal \
    FROM (SELECT keeps_journal, coalesce($1, floor(date_part('epoch', now()))::bigint) AS now_s \
        FROM {schema}.queues WHERE name = $2 ORDER BY keeps_journal LIMIT 1) q RETURNING id";

/// Stores a job without times and keys in a queue that exists, and returns its id.
pub(crate) async fn enqueue(
    database: &Database,
    queue: &Name,
    job: &CheckedJob,
) -> Result<Option<i64>, Error> {
    let CheckedJob {
        start: Start::Now,
        expires_after: None,
        boundary: None,
        keys,
        priority,
        options,
        payload,
        trace_context,
    } = job
    else {
        return Ok(None);
    };
    if keys.unique().is_some() || keys.serial().is_some() {
        return Ok(None);
    }
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (priority as _, Type::INT8),
        (&options.max_attempts as _, Type::INT8),
        (&options.visibility_timeout_s as _, Type::INT8),
        (&options.backoff_base_s as _, Type::INT8),
        (&options.dead_letter_retention_s as _, Type::INT8),
        (&payload.as_bytes() as _, Type::BYTEA),
        (trace_context as _, Type::TEXT),
    ];
    let rows = database.write(ENQUEUE, &parameters).await?;
    Ok(rows.first().map(|row| row.get(0)))
}

const ACK: &str = "SELECT {schema}.ack_one($1, $2, $3, $4, $5)";

/// Acknowledges a job, and returns whether its claim was valid.
pub(crate) async fn ack(database: &Database, queue: &Name, claim: &Claim) -> Result<bool, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&claim.id as _, Type::INT8),
        (&claim.token as _, Type::INT8),
        (&escape(claim.worker.as_str()) as _, Type::TEXT),
    ];
    one(&database.write(ACK, &parameters).await?)
}

/// `streams.sql` explains the locks.
const PUBLISH: &str = "WITH counted AS (UPDATE {schema}.streams SET last_offset = last_offset + 1 WHERE name = $2 \
        AND (SELECT pg_try_advisory_xact_lock_shared(hashtextextended('{schema}' || chr(10) || $2, 0))) RETURNING last_offset) \
    INSERT INTO {schema}.stream_events (stream, event_offset, created_at, key, payload) \
    SELECT $2, last_offset, {schema}.clock($1), $3, $4 FROM counted RETURNING event_offset";

/// Appends an event to a stream that exists and that no transaction holds, and returns its offset.
pub(crate) async fn publish(
    database: &Database,
    stream: &Name,
    event: &NewEvent,
) -> Result<Option<i64>, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&stream.as_str() as _, Type::TEXT),
        (&event.key().map(escape) as _, Type::TEXT),
        (&event.payload().as_bytes() as _, Type::BYTEA),
    ];
    let rows = database.write(PUBLISH, &parameters).await?;
    Ok(rows.first().map(|row| row.get(0)))
}
