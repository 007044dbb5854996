//! Finding the job that has a key, with or without an enqueue (CJ-40, CJ-41).

use esker_coord_api::{CheckedJob, Enqueued, KeyKind, Name};
use rusqlite::{Connection, OptionalExtension, params};

use super::{enqueue, idempotency::FIRST_JOB, jobs::find_queue};
use crate::{Error, Savepoint};

const LAST_ID: &str = "SELECT last_id FROM esker_job_ids";
const HOLDER: &str = "SELECT job_id FROM esker_job_keys WHERE queue_id = ?1 AND unique_key = ?2";

/// Enqueues a job, or returns the job that already has its key.
pub(super) fn enqueue_or_find(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    job: CheckedJob,
    now: i64,
) -> Result<Enqueued, Error> {
    let last_id: i64 = tx
        .connection()
        .prepare_cached(LAST_ID)?
        .query_one([], |row| row.get(0))?;
    let id = enqueue(tx, queue, &[job], now)?[0];
    // Ids only grow, so an id that was assigned before this enqueue means that the job is a repeat.
    Ok(Enqueued::new(id, id <= last_id))
}

/// Returns the id of the job that has a key.
pub(super) fn find(
    conn: &Connection,
    queue: &Name,
    kind: KeyKind,
    key: &str,
    now: i64,
) -> Result<Option<i64>, Error> {
    let Some(queue) = find_queue(conn, queue)? else {
        return Ok(None);
    };

    let (statement, values) = match kind {
        KeyKind::Unique => (HOLDER, params![queue, key]),
        KeyKind::Idempotency => (FIRST_JOB, params![queue, key, now]),
    };
    let mut statement = conn.prepare_cached(statement)?;
    Ok(statement.query_one(values, |row| row.get(0)).optional()?)
}
