//! Reads a [`Job`] from a row, and runs statements about its claim.

use esker_coord_api::{Claim, Job, JobState, LocalName, Name, Payload, QueueOptions};
use esker_db_postgres::{Database, Error, Parameter};
use tokio_postgres::{
    Row,
    types::{FromSql, Type},
};

use crate::{
    record::Columns,
    text::{escape, unescape},
};

/// The columns that [`read`] needs, of a live job `j`. The `NULL` stands in for `died_at`.
macro_rules! live_columns {
    () => {
        "j.id, {schema}.state_of(j), j.payload, j.priority, j.run_at, j.attempts, \
         j.max_attempts, j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker, j.claimed_at, \
         {schema}.deadline(j), j.created_at, j.expires_at, j.boundary, j.last_error, NULL::bigint, j.trace_context, \
         j.tenant, j.serial_key, coalesce(j.unique_key, j.former_key)"
    };
}

/// The columns that [`read`] needs, of a dead job `d`. The `NULL`s stand in for the claim and the trace context.
macro_rules! dead_columns {
    () => {
        "d.id, 'dead', d.payload, d.priority, d.run_at, d.attempts, d.max_attempts, d.visibility_timeout_s, \
         d.backoff_base_s, d.dead_letter_retention_s, NULL::text, NULL::bigint, NULL::bigint, d.created_at, \
         d.expires_at, d.boundary, d.last_error, d.died_at, NULL::text, {schema}.tenant(d.options), d.serial_key, d.unique_key"
    };
}

/// The columns that [`read`] needs, of a done job `d`. It reads as dead, because `JobState` has no variant for it.
macro_rules! done_columns {
    () => {
        "d.id, 'dead', d.payload, d.priority, d.run_at, d.attempts, d.max_attempts, d.visibility_timeout_s, d.backoff_base_s, \
         NULL::bigint, NULL::text, NULL::bigint, NULL::bigint, d.created_at, NULL::bigint, NULL::bigint, d.last_error, NULL::bigint, \
         NULL::text, {schema}.tenant(d.options), d.serial_key, d.unique_key"
    };
}

pub(crate) use dead_columns;
pub(crate) use done_columns;
pub(crate) use live_columns;

/// Converts the `state` column to the public state. SQL has finer states, which `schema/tables.sql` explains. For
/// example, a `waiting` job is pending behind other jobs with its serial key.
pub(crate) fn state(name: &str) -> JobState {
    match name {
        "pending" | "waiting" | "tenant_waiting" => JobState::Pending,
        "dead" => JobState::Dead,
        // "processing", "final_attempt" or "expired_claim".
        _ => JobState::Processing,
    }
}

/// Reads a job from a row that has `live_columns!` or `dead_columns!`, starting at the column index `from`.
pub(crate) fn read(row: &impl Columns, from: usize, queue: &Name) -> Job {
    let text = |column| row.get::<Option<String>>(from + column).map(unescape);

    Job {
        id: row.get(from),
        queue: queue.clone(),
        state: state(row.get(from + 1)),
        payload: Payload::from(row.get::<Vec<u8>>(from + 2)),
        priority: row.get(from + 3),
        run_at: row.get(from + 4),
        attempts: row.get(from + 5),
        options: QueueOptions {
            max_attempts: row.get(from + 6),
            visibility_timeout_s: row.get(from + 7),
            backoff_base_s: row.get(from + 8),
            dead_letter_retention_s: row.get(from + 9),
        },
        worker: text(10).map(LocalName::trusted),
        claimed_at: row.get(from + 11),
        claim_expires_at: row.get(from + 12),
        created_at: row.get(from + 13),
        expires_at: row.get(from + 14),
        boundary: row.get(from + 15),
        last_error: text(16),
        died_at: row.get(from + 17),
        trace_context: row.get(from + 18),
        tenant: row.get(from + 19),
        serial_key: row.get(from + 20),
        unique_key: row.get(from + 21),
    }
}

/// Runs a statement about a claim. Its parameters are the time, the queue, the job, the token and the worker,
/// and then `more`.
pub(crate) async fn with_claim(
    database: &Database,
    template: &str,
    queue: &Name,
    claim: &Claim,
    more: &[Parameter<'_>],
) -> Result<Vec<Row>, Error> {
    let first = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&claim.id as _, Type::INT8),
        (&claim.token as _, Type::INT8),
        (&escape(claim.worker.as_str()) as _, Type::TEXT),
    ];
    database.write(template, &[&first, more].concat()).await
}

/// The first column of a result's first row. Fails with `Error::Lost` if there is no row.
pub(crate) fn first_value<'r, T: FromSql<'r>>(rows: &'r [Row]) -> Result<T, Error> {
    let row = rows.first().ok_or(Error::Lost)?;
    Ok(row.try_get(0)?)
}
