//! Operations on single jobs and on a queue's dead ones (CQ-*). Enqueues are in `enqueue.rs`, and claims in `exchange.rs`.
//!
//! A statement about a claim runs through [`with_claim`], which passes `$1` to `$5`.

pub(crate) mod acks;
pub(crate) mod batch_claims;
pub(crate) mod bookmarks;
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

use esker_coord_api::{Claim, ClaimEnd, Crash, JobExtras, JobState, KeyKind, Name, NextTime, channels};
use esker_db_postgres::{Database, Parameter};
use tokio_postgres::types::Type;

use self::job::{dead_columns, first_value, live_columns, with_claim};
use crate::{Error, text::escape};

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

/// Returns whether the job is pending again, or null if the claim is not valid.
const END: &str = "SELECT {schema}.end_claim($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// Ends a claim, and returns the job's new state if the claim was valid. `crash` is stored with the job if the attempt has crashed. The
/// queue's listeners are woken if the job is pending again.
pub(crate) async fn end(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    end: ClaimEnd,
    crash: Option<Crash>,
) -> Result<Option<JobState>, Error> {
    let (verb, error, delay) = match end {
        ClaimEnd::Retry { error, delay } => ("retry", error, Some(delay)),
        ClaimEnd::Fail(error) => ("fail", error, None),
        ClaimEnd::Release => ("release", None, None),
        ClaimEnd::Snooze(delay) => ("snooze", None, Some(delay)),
        ClaimEnd::Decline { reason, delay } => ("snooze", Some(reason), Some(delay)),
    };

    let error = error.as_deref().map(escape);
    let more = [
        (&verb as _, Type::TEXT),
        (&error as _, Type::TEXT),
        (&delay as _, Type::INT8),
        (&crash.map(Crash::as_str) as _, Type::TEXT),
    ];
    let rows = with_claim(database, END, queue, claim, &more).await?;

    let pending: Option<bool> = first_value(&rows)?;
    if pending.is_some() {
        database.note_dead_rows("jobs", 1);
    }
    if pending == Some(true) {
        database.wake([channels::queue(queue)]);
    }
    Ok(pending.map(|is_pending| {
        if is_pending {
            JobState::Pending
        } else {
            JobState::Dead
        }
    }))
}

/// The state `final_attempt` makes the job dead if its claim expires.
const SET_ATTEMPTS: &str = "UPDATE {schema}.jobs j SET attempts = $6, claim_expires_at = {schema}.deadline(j), \
        state = CASE WHEN $6 < max_attempts THEN 'processing' ELSE 'final_attempt' END \
    WHERE id = $3 AND {schema}.is_held(j, $2, $4, $5, {schema}.clock($1))";

/// Sets the number of attempts that a claimed job has used (CJ-21).
pub(crate) async fn set_attempts(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    attempts: i64,
) -> Result<(), Error> {
    with_claim(database, SET_ATTEMPTS, queue, claim, &[(&attempts, Type::INT8)]).await?;
    Ok(())
}

const ADD_OPTIONS: &str = "UPDATE {schema}.jobs j SET options = coalesce(options, '{}')::jsonb || $6::jsonb \
    WHERE id = $3 AND {schema}.is_held(j, $2, $4, $5, {schema}.clock($1)) \
        AND (options IS NULL OR options::jsonb || $6::jsonb <> options::jsonb)";

/// Merges options into those of a claimed job. Writes nothing if the job already has them.
pub(crate) async fn add_options(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    options: &JobExtras,
) -> Result<(), Error> {
    let Some(json) = options.to_json() else {
        return Ok(());
    };

    with_claim(database, ADD_OPTIONS, queue, claim, &[(&json, Type::TEXT)]).await?;
    Ok(())
}

/// Returns whether the new deadline is earlier than the old one, or null if the claim is not valid.
const HEARTBEAT: &str = "SELECT {schema}.heartbeat($1, $2, $3, $4, $5, $6)";

/// Sets a claim's deadline to `extend` seconds from now. Returns `false` if the claim is not valid.
pub(crate) async fn heartbeat(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    extend: i64,
) -> Result<bool, Error> {
    let rows = with_claim(database, HEARTBEAT, queue, claim, &[(&extend, Type::INT8)]).await?;
    let Some(is_earlier) = first_value(&rows)? else {
        return Ok(false);
    };

    database.note_dead_rows("jobs", 1);
    // Listeners that wait for the old deadline would wait too long.
    if is_earlier {
        database.wake([channels::queue(queue)]);
    }
    Ok(true)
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

const WAS_CANCELLED: &str = "SELECT 1 FROM {schema}.cancelled_claims WHERE job_id = $1 AND token = $2";

/// Returns whether a job was cancelled under this claim.
pub(crate) async fn was_cancelled(database: &Database, claim: &Claim) -> Result<bool, Error> {
    let rows = database
        .read(
            WAS_CANCELLED,
            &[(&claim.id, Type::INT8), (&claim.token, Type::INT8)],
        )
        .await?;
    Ok(!rows.is_empty())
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

const REPORT_PROGRESS: &str = "SELECT {schema}.report_progress($1, $2, $3, $4, $5, $6::text::json)";

/// Stores the JSON `report` as a claimed job's progress. Returns whether the claim is valid.
pub(crate) async fn report(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    report: &str,
) -> Result<bool, Error> {
    let rows = with_claim(database, REPORT_PROGRESS, queue, claim, &[(&report, Type::TEXT)]).await?;
    Ok(first_value(&rows)?)
}

/// Finds the job with the id `$2` in the queue `$1`, whether it is live or dead.
pub(crate) const GET: &str = concat!(
    "SELECT ",
    live_columns!(),
    " FROM {schema}.live_job($2) j WHERE j.queue = $1 UNION ALL SELECT ",
    dead_columns!(),
    " FROM {schema}.dead_job($2) d WHERE d.queue = $1"
);

const SWEEP: &str = "SELECT {schema}.sweep($1, $2)";

/// Moves the queue's expired jobs to the dead ones, and deletes dead jobs past their retention. Returns the number
/// of jobs that have died.
pub(crate) async fn sweep(database: &Database, queue: &Name) -> Result<u64, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
    ];
    let died = change_rows(database, SWEEP, &parameters).await?;
    database.note_dead_rows("jobs", died);
    if died > 0 {
        database.wake([channels::taken(queue)]);
    }
    Ok(died)
}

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

const REDRIVE: &str = "SELECT {schema}.redrive($1, $2, NULL)";

/// Makes all dead jobs of the queue pending again.
pub(crate) async fn redrive_all(database: &Database, queue: &Name) -> Result<u64, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
    ];
    // The statement waits for a transaction that has enqueued a job with the same unique key.
    let moved = first_value::<i64>(&database.write_waiting(REDRIVE, &parameters).await?)?.unsigned_abs();
    if moved > 0 {
        database.wake([channels::queue(queue)]);
    }
    Ok(moved)
}

/// `forget_jobs` deletes the saved workflow steps of the deleted jobs.
const PURGE: &str = "WITH purged AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1 RETURNING id) \
    SELECT count(*), {schema}.forget_jobs(array_agg(id)) FROM purged";

/// Deletes all dead jobs of the queue.
pub(crate) async fn purge(database: &Database, queue: &Name) -> Result<u64, Error> {
    change_rows(database, PURGE, &[(&queue.as_str(), Type::TEXT)]).await
}

const DELETE_DEAD: &str = "WITH deleted AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1 AND id = $2 RETURNING id) \
    SELECT count(*), {schema}.forget_jobs(array_agg(id)) FROM deleted";

/// Deletes one dead job, and returns whether the queue had it.
pub(crate) async fn delete_dead(database: &Database, queue: &Name, id: i64) -> Result<bool, Error> {
    let deleted = change_rows(
        database,
        DELETE_DEAD,
        &[(&queue.as_str(), Type::TEXT), (&id, Type::INT8)],
    )
    .await?;
    Ok(deleted > 0)
}

/// Runs a statement that returns the number of rows that it changed.
async fn change_rows(
    database: &Database,
    template: &str,
    parameters: &[Parameter<'_>],
) -> Result<u64, Error> {
    let rows = database.write(template, parameters).await?;
    Ok(u64::try_from(first_value::<i64>(&rows)?).unwrap_or(0))
}
