//! Fast paths that enqueue, claim or acknowledge one job, or publish one event to a stream. The general statements take
//! whole batches as arrays, which cost the server more than a single row.
//!
//! `enqueue`, `claim` and `publish` cover only the usual case. In any other case they change nothing and return `None`,
//! and the caller then runs the general statement.
//!
//! The server may scan the whole table of queues or streams while its statistics say that the table is small. Its next
//! `ANALYZE` corrects that.

use esker_coord_api::{
    CheckedJob, Claim, ClaimRequest, Claimed, JobExtras, LocalName, Name, NewEvent, Start,
};
use esker_db_postgres::{Database, Error};
use tokio_postgres::types::Type;

use crate::{
    queues::job::{self, first_value, with_claim},
    record::Record,
    text::escape,
};

/// The statement that stores a [plain](is_plain) job in a queue that exists, and whose declared options keep it plain (CQ-27).
/// The casts let a driver pass the numbers as text. `$payload` and `$returning` are the SQL expressions for the payload and for the result.
///
/// A queue can have several rows in `queues`, hence the `LIMIT 1`. The SQL function `changed` returns the job's id,
/// and records the job in its queue's journal if it has one.
macro_rules! insert_job {
    ($payload:literal, $returning:literal) => {
        concat!(
            "INSERT INTO {schema}.jobs AS j (id, queue, run_at, created_at, priority, max_attempts, visibility_timeout_s, \
                backoff_base_s, dead_letter_retention_s, payload, trace_context, in_journal) \
            SELECT nextval('{schema}.job_id'), $2, now_s, now_s, coalesce($3::bigint, (d ->> 'priority')::bigint, 0), \
                coalesce($4::bigint, (d ->> 'max_attempts')::bigint, 3), coalesce($5::bigint, (d ->> 'visibility_timeout_s')::bigint, 300), \
                coalesce($6::bigint, (d ->> 'backoff_base_s')::bigint, 5), coalesce($7::bigint, (d ->> 'dead_letter_retention_s')::bigint), ",
            $payload,
            ", $9, keeps_journal FROM (SELECT keeps_journal, {schema}.clock($1::bigint) AS now_s, {schema}.declared_options($2) AS d \
                FROM {schema}.queues WHERE name = $2 ORDER BY keeps_journal LIMIT 1) q \
            WHERE (d ?| '{delay,run_at,expires_after,unique_key,serial_key,tenant,attempts_per_step}') IS NOT TRUE RETURNING ",
            $returning
        )
    };
}

const ENQUEUE: &str = insert_job!("$8", "{schema}.changed(j)");

/// Like [`ENQUEUE`], in a transaction that the application has opened with its own driver. `$10` says whether its
/// commit wakes the workers. The result is a JSON array of the job's id and the transaction's. `wake_own` sends the
/// notification, and adds no text to that result.
pub(crate) const ENQUEUE_JOINED: &str = insert_job!(
    "decode($8, 'hex')",
    "concat('[', {schema}.changed(j), ',', pg_current_xact_id(), ']', CASE WHEN $10::boolean THEN {schema}.wake_own('queue:' || $2) END)"
);

/// The parameters of [`ENQUEUE_JOINED`]. `test_time` is the time of a test's clock.
pub(crate) fn joined_parameters(
    test_time: Option<String>,
    queue: &Name,
    job: &CheckedJob,
    notifies: bool,
) -> [Option<String>; 10] {
    let text = |number: Option<i64>| number.map(|number| number.to_string());
    let given = job.given_numbers(queue);
    [
        test_time,
        Some(queue.to_string()),
        text(given.priority),
        text(given.max_attempts),
        text(given.visibility_timeout_s),
        text(given.backoff_base_s),
        text(job.options.dead_letter_retention_s),
        Some(const_hex::encode(job.payload.as_bytes())),
        job.trace_context.clone(),
        Some(notifies.to_string()),
    ]
}

/// True if a job starts at once, never expires, and has no unique key, serial key or further options. It must also not
/// come from a schedule, which sets `boundary` to the due time.
pub(crate) fn is_plain(job: &CheckedJob) -> bool {
    let has_keys = job.keys.unique().is_some() || job.keys.serial().is_some();
    matches!(job.start, Start::Now)
        && job.expires_after.is_none()
        && job.boundary.is_none()
        && !has_keys
        && job.extras == JobExtras::default()
}

/// Stores a plain job in a queue that exists, and returns its id.
pub(crate) async fn enqueue(
    database: &Database,
    queue: &Name,
    job: &CheckedJob,
) -> Result<Option<i64>, Error> {
    if !is_plain(job) {
        return Ok(None);
    }

    let options = job.given_numbers(queue);
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&options.priority as _, Type::INT8),
        (&options.max_attempts as _, Type::INT8),
        (&options.visibility_timeout_s as _, Type::INT8),
        (&options.backoff_base_s as _, Type::INT8),
        (&job.options.dead_letter_retention_s as _, Type::INT8),
        (&job.payload.as_bytes() as _, Type::BYTEA),
        (&job.trace_context as _, Type::TEXT),
    ];
    let rows = database.write(ENQUEUE, &parameters).await?;
    Ok(rows.first().map(|row| row.get(0)))
}

const CLAIM: &str = "SELECT {schema}.claim_one($1, $2, $3, $4, $5)";

/// Claims the first job of a queue. Returns `None` if that job is not free or has crashed a worker, if the queue has
/// settings, or if the general statement must first deal with something overdue, such as an expired claim. A request for
/// several jobs also gets `None` if a second one may be ready.
pub(crate) async fn claim(
    database: &Database,
    request: &ClaimRequest,
    worker: &LocalName,
    token: i64,
) -> Result<Option<Claimed>, Error> {
    let queue = &request.queue;
    let must_be_lone = request.count > 1;
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&token as _, Type::INT8),
        (&escape(worker.as_str()) as _, Type::TEXT),
        (&must_be_lone as _, Type::BOOL),
    ];
    let rows = database.write(CLAIM, &parameters).await?;
    Ok(first_value::<Option<Record<'_>>>(&rows)?.map(|record| Claimed {
        job: job::read(&record, 0, queue),
        token,
    }))
}

const ACK: &str = "SELECT {schema}.ack_one($1, $2, $3, $4, $5)";

/// Acknowledges a job, and returns whether its claim was valid.
pub(crate) async fn ack(database: &Database, queue: &Name, claim: &Claim) -> Result<bool, Error> {
    first_value(&with_claim(database, ACK, queue, claim, &[]).await?)
}

/// Increments the stream's counter, and inserts the event at that offset. It does nothing in two cases:
///
/// - The stream was last written on another timeline of the server. PostgreSQL begins a new timeline at a fail-over.
///   `IS NOT TRUE` lets a null timeline pass.
/// - An open transaction may *hold* the stream, which means that it keeps the counter locked until its commit. Such a
///   transaction takes the stream's advisory lock. If it has too many streams, it takes one common advisory lock
///   instead, the *flag*. The statement tests both without waiting. `streams/stream_locks.sql` explains them.
const PUBLISH: &str = "WITH counted AS (UPDATE {schema}.streams SET last_offset = last_offset + 1 WHERE name = $2 \
        AND (timeline <> (SELECT {schema}.timeline())) IS NOT TRUE \
        AND (SELECT pg_try_advisory_xact_lock_shared(hashtextextended('{schema}' || chr(10) || $2, 0)) \
            AND {schema}.keep_stream_flag_down()) RETURNING last_offset) \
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
