//! Queues on PostgreSQL (CQ-*). This file finds and cancels single jobs, and tells when the next one is ready.
//!
//! Enqueues are in `enqueue.rs`, claims in `exchange.rs`, and the operations on a claim in `claimed_jobs.rs`.

pub(crate) mod acks;
pub(crate) mod batch_claims;
pub(crate) mod bookmarks;
mod claimed_jobs;
mod dead;
pub(crate) mod ended;
mod engine;
pub(crate) mod enqueue;
pub(crate) mod exchange;
pub(crate) mod job;
pub(crate) mod new_jobs;
pub(crate) mod places;
pub(crate) mod polls;
pub(crate) mod quiet_queues;
pub(crate) mod results;
pub(crate) mod settings;

use std::time::Duration;

use esker_coord_api::{KeyKind, Name, NextTime, channels};
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use self::job::{dead_columns, first_value, live_columns};
use crate::Error;

const UNIQUE_KEY_HOLDER: &str = "SELECT id FROM {schema}.jobs WHERE queue = $1 AND unique_key = $2";
/// An idempotency key is remembered after its job has ended, until `due_at`.
const IDEMPOTENCY_KEY_HOLDER: &str = "SELECT job_id FROM {schema}.idempotency_keys \
    WHERE queue = $1 AND idempotency_key = $2 AND (NOT has_ended OR due_at > {schema}.clock($3))";

/// Returns the id of the job that has a key (CJ-41).
pub(crate) async fn find_by_key(
    database: &Database,
    queue: &Name,
    kind: KeyKind,
    key: &str,
) -> Result<Option<i64>, Error> {
    let parameters = [
        (&queue.as_str() as _, Type::TEXT),
        (&key as _, Type::TEXT),
        (&database.now() as _, Type::INT8),
    ];
    let rows = match kind {
        KeyKind::Unique => database.read(UNIQUE_KEY_HOLDER, &parameters[..2]).await?,
        KeyKind::Idempotency => database.read(IDEMPOTENCY_KEY_HOLDER, &parameters).await?,
    };
    Ok(rows.first().map(|row| row.get(0)))
}

/// Returns whether the job was claimed, or null if there is no such live job.
const CANCEL: &str = "SELECT {schema}.cancel($1, $2)";

/// Deletes a pending or claimed job, and returns whether the queue had it.
pub(crate) async fn cancel(database: &Database, queue: &Name, id: i64) -> Result<bool, Error> {
    let rows = database
        .write(CANCEL, &[(&queue.as_str(), Type::TEXT), (&id, Type::INT8)])
        .await?;

    let was_claimed: Option<bool> = first_value(&rows)?;
    database.note_dead_rows("jobs", u64::from(was_claimed.is_some()));
    if was_claimed == Some(true) {
        database.wake([channels::taken(queue)]);
    }
    Ok(was_claimed.is_some())
}

const KEEP_JOURNAL: &str = "SELECT {schema}.keep_journal($1, $2)";

/// Turns the queue's journal on or off for new jobs.
pub(crate) async fn keep_journal(database: &Database, queue: &Name, keep: bool) -> Result<(), Error> {
    database
        .write(
            KEEP_JOURNAL,
            &[(&queue.as_str(), Type::TEXT), (&keep, Type::BOOL)],
        )
        .await?;
    Ok(())
}

/// Finds the job with the id `$2` in the queue `$1`, whether it is live or dead.
pub(crate) const GET: &str = concat!(
    "SELECT ",
    live_columns!(),
    " FROM {schema}.live_job($2) j WHERE j.queue = $1 UNION ALL SELECT ",
    dead_columns!(),
    " FROM {schema}.dead_job($2) d WHERE d.queue = $1"
);

const NEXT_READY: &str = "SELECT ready_at, wait_ms FROM {schema}.next_ready($1, $2)";

/// The time at which a claim next finds a job.
pub(crate) async fn next_ready(database: &Database, queue: &Name) -> Result<Option<NextTime>, Error> {
    let rows = database
        .read(
            NEXT_READY,
            &[(&database.now(), Type::INT8), (&queue.as_str(), Type::TEXT)],
        )
        .await?;
    Ok(rows.first().and_then(|row| next_time(row.get(0), row.get(1))))
}

/// Combines a time from the database's clock with the wait until then. A negative wait becomes zero.
pub(crate) fn next_time(at: Option<i64>, wait_ms: Option<i64>) -> Option<NextTime> {
    let wait = Duration::from_millis(u64::try_from(wait_ms?).unwrap_or(0));
    Some(NextTime { at: at?, wait })
}
