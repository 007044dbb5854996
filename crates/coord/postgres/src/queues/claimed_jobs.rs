//! The operations on a claimed job, other than its acknowledgement (CQ-03).
//!
//! Those that write run through [`with_claim`], which passes the time, the queue, the job, the token and the worker as
//! `$1` to `$5`. They change nothing if the claim is no longer valid.

use esker_coord_api::{Claim, ClaimEnd, Crash, JobExtras, JobState, LocalName, Name, channels};
use esker_db_postgres::Database;
use tokio_postgres::{Row, types::Type};

use super::job::{first_value, with_claim};
use crate::{Error, text::escape};

/// Returns whether the job is pending again, or null if the claim is not valid.
const END: &str = "SELECT {schema}.end_claim($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// Ends a claim, and returns the job's new state if the claim was valid. If the attempt crashed, `crash` is stored
/// with the job. The queue's listeners are woken if the job is pending again.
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

/// The three kinds of claims are searched apart, because each has an index of its own.
const CLAIMS_OF_CALL: &str = "SELECT id, crash FROM {schema}.jobs WHERE queue = $2 AND state = 'processing' \
        AND claim_expires_at >= (SELECT {schema}.clock($1)) AND token = $3 AND worker = $4 \
    UNION ALL SELECT id, crash FROM {schema}.jobs WHERE queue = $2 AND state = 'final_attempt' \
        AND claim_expires_at >= (SELECT {schema}.clock($1)) AND token = $3 AND worker = $4 \
    UNION ALL SELECT j.id, j.crash FROM {schema}.batch_claims b, {schema}.batch_jobs(b) j \
        WHERE b.queue = $2 AND b.token = $3 AND {schema}.is_held(j, $2, $3, $4, {schema}.clock($1))";

/// Returns the jobs that one call has claimed and still holds, each with its stored crash (CQ-03).
pub(crate) async fn find_claims(
    database: &Database,
    queue: &Name,
    worker: &LocalName,
    token: i64,
) -> Result<Vec<(i64, Option<Crash>)>, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&token as _, Type::INT8),
        (&escape(worker.as_str()) as _, Type::TEXT),
    ];
    let rows = database.read(CLAIMS_OF_CALL, &parameters).await?;

    let crash = |row: &Row| row.get::<_, Option<&str>>(1).and_then(Crash::named);
    Ok(rows.iter().map(|row| (row.get(0), crash(row))).collect())
}
