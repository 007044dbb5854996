//! Finds and reads the rows of live and dead jobs.
//!
//! `select_live!` and `dead_jobs!` list the columns. They are macros, so that other modules can build constant statements
//! from them. The enums beside them name the columns in the same order, for the `read_` functions.

use esker_coord_api::{Claim, Crash, Job, JobState, LocalName, Name, Payload, QueueOptions, is_claimable};
use rusqlite::{Connection, OptionalExtension, Row, params, types::Type};

use super::state::State;

/// The size in bytes up to which a payload is kept in its job's row.
pub(crate) const MAX_INLINE_BYTES: usize = 1024;

/// The payload of a live job: from its row, or from `esker_job_payloads` if it is large.
macro_rules! live_payload {
    () => {
        "ifnull(payload, (SELECT payload FROM esker_job_payloads WHERE job_id = esker_jobs.id))"
    };
}

/// Selects live jobs for [`read_live`]. The arguments of the macro are the rest of the statement.
macro_rules! live_jobs {
    ($($rest:tt)+) => {
        $crate::queues::jobs::select_live!($crate::queues::jobs::live_payload!(), $($rest)+)
    };
}

/// Selects live jobs without their payloads, which may be large and many. [`read_live`] gives them empty ones.
macro_rules! live_jobs_without_payload {
    ($($rest:tt)+) => {
        $crate::queues::jobs::select_live!("x''", $($rest)+)
    };
}

/// The columns with which both `select_live!` and `dead_jobs!` begin.
enum Column {
    Id,
    Priority,
    RunAt,
    Attempts,
    MaxAttempts,
    VisibilityTimeout,
    BackoffBase,
    DeadLetterRetention,
    CreatedAt,
    ExpiresAt,
    Boundary,
    LastError,
    Payload,
}

/// The further columns of `select_live!`.
enum LiveColumn {
    Worker = Column::Payload as isize + 1,
    ClaimedAt,
    ClaimExpiresAt,
    TraceContext,
    Crash,
    Keys,
}

/// The statement of `live_jobs!` and `live_jobs_without_payload!`.
macro_rules! select_live {
    ($payload:expr, $($rest:tt)+) => {
        concat!(
            "SELECT id, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, \
             dead_letter_retention_s, created_at, expires_at, boundary, last_error, ",
            $payload,
            ", worker, claimed_at, claim_expires_at, trace_context, crash, \
             (SELECT json_array(tenant, serial_key, ifnull(unique_key, former_key)) FROM esker_job_keys WHERE job_id = esker_jobs.id) \
             FROM esker_jobs ",
            $($rest)+
        )
    };
}
pub(crate) use live_jobs;
pub(crate) use live_jobs_without_payload;
pub(crate) use live_payload;
pub(crate) use select_live;

/// The further columns of `dead_jobs!`.
enum DeadColumn {
    DiedAt = Column::Payload as isize + 1,
    Tenant,
    SerialKey,
    UniqueKey,
}

/// Selects dead jobs for [`read_dead`]. The argument of the macro is the rest of the statement.
macro_rules! dead_jobs {
    ($rest:literal) => {
        concat!(
            "SELECT id, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, \
             dead_letter_retention_s, created_at, expires_at, boundary, last_error, payload, died_at, \
             tenant, serial_key, unique_key FROM esker_dead_jobs ",
            $rest
        )
    };
}

/// The id of the queue of a live, dead or done job. The argument is the job's id.
macro_rules! queue_id_of {
    ($id:literal) => {
        concat!(
            "coalesce((SELECT queue_id FROM esker_jobs WHERE id = ",
            $id,
            "), (SELECT queue_id FROM esker_dead_jobs WHERE id = ",
            $id,
            "), (SELECT queue_id FROM esker_done_jobs WHERE id = ",
            $id,
            "))"
        )
    };
}
pub(crate) use queue_id_of;

pub(crate) const FIND_QUEUE: &str = "SELECT id FROM esker_queues WHERE name = ?1";
const ADD_QUEUE: &str = "INSERT INTO esker_queues (name) VALUES (?1)";
pub(crate) const FEATURES_IN_USE: &str = "SELECT EXISTS (SELECT 1 FROM esker_job_payloads), EXISTS (SELECT 1 FROM esker_job_keys), \
     EXISTS (SELECT 1 FROM esker_job_steps NOT INDEXED), EXISTS (SELECT 1 FROM esker_queue_settings)";
pub(crate) const DELETE: &str = "DELETE FROM esker_jobs WHERE id = ?1 AND queue_id = ?2";
pub(crate) const DELETE_PAYLOAD: &str = "DELETE FROM esker_job_payloads WHERE job_id = ?1";
pub(crate) const LIVE: &str = live_jobs!("WHERE id = ?1 AND queue_id = ?2");
/// The job of a claim whose deadline has not passed. The `token` tells the claim from earlier ones of the same job.
pub(crate) const CLAIMED: &str = live_jobs_without_payload!(
    "WHERE id = ?1 AND queue_id = ?2 AND token = ?3 AND worker = ?4 AND claim_expires_at >= ?5"
);
pub(crate) const DEAD: &str = dead_jobs!("WHERE id = ?1 AND queue_id = ?2");

/// The id of a queue, if it has ever had a job or settings.
pub(crate) fn find_queue(conn: &Connection, queue: &Name) -> rusqlite::Result<Option<i64>> {
    conn.prepare_cached(FIND_QUEUE)?
        .query_one([queue.as_str()], |row| row.get(0))
        .optional()
}

/// The id of a queue, which need not exist yet.
pub(crate) fn find_or_add_queue(conn: &Connection, queue: &Name) -> rusqlite::Result<i64> {
    if let Some(id) = find_queue(conn, queue)? {
        return Ok(id);
    }
    conn.prepare_cached(ADD_QUEUE)?.execute([queue.as_str()])?;
    Ok(conn.last_insert_rowid())
}

/// Which optional features the store uses at present. A caller can skip the statements for the unused ones.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct FeaturesInUse {
    /// Some job has a large payload.
    pub(crate) payloads: bool,
    /// Some job has a key.
    pub(crate) keys: bool,
    /// Some job has a step.
    pub(crate) steps: bool,
    /// Some queue has settings.
    pub(crate) settings: bool,
}

pub(crate) fn features_in_use(conn: &Connection) -> rusqlite::Result<FeaturesInUse> {
    conn.prepare_cached(FEATURES_IN_USE)?.query_one([], |row| {
        Ok(FeaturesInUse {
            payloads: row.get(0)?,
            keys: row.get(1)?,
            steps: row.get(2)?,
            settings: row.get(3)?,
        })
    })
}

/// The state of a claimed job: `Processing` if it could be claimed again after its deadline, and otherwise
/// `FinalAttempt`.
pub(crate) fn claimed_state(job: &Job) -> State {
    // A claim is still valid in the second of its deadline.
    let expired = job.claim_expires_at.map(|deadline| deadline.saturating_add(1));
    if expired.is_some_and(|time| is_claimable(job, time)) {
        State::Processing
    } else {
        State::FinalAttempt
    }
}

/// A live job of the queue.
pub(crate) fn find_live(
    conn: &Connection,
    queue_id: i64,
    queue: &Name,
    id: i64,
) -> rusqlite::Result<Option<Job>> {
    conn.prepare_cached(LIVE)?
        .query_one([id, queue_id], |row| read_live(row, queue))
        .optional()
}

/// A dead job of the queue.
pub(crate) fn find_dead(
    conn: &Connection,
    queue_id: i64,
    queue: &Name,
    id: i64,
) -> rusqlite::Result<Option<Job>> {
    conn.prepare_cached(DEAD)?
        .query_one([id, queue_id], |row| read_dead(row, queue))
        .optional()
}

/// The job of a claim that has not expired (CQ-03).
pub(crate) fn find_claimed(
    conn: &Connection,
    queue_id: i64,
    queue: &Name,
    claim: &Claim,
    now: i64,
) -> rusqlite::Result<Option<Job>> {
    let claim = params![claim.id, queue_id, claim.token, claim.worker.as_str(), now];
    conn.prepare_cached(CLAIMED)?
        .query_one(claim, |row| read_live(row, queue))
        .optional()
}

/// Reads a row of `live_jobs!` or `live_jobs_without_payload!`.
pub(crate) fn read_live(row: &Row<'_>, queue: &Name) -> rusqlite::Result<Job> {
    let worker: Option<String> = row.get(LiveColumn::Worker as usize)?;
    let (tenant, serial_key, unique_key) = read_keys(row)?.unwrap_or_default();
    Ok(Job {
        tenant,
        serial_key,
        unique_key,
        state: match worker {
            Some(_) => JobState::Processing,
            None => JobState::Pending,
        },
        worker: worker.map(LocalName::trusted),
        claimed_at: row.get(LiveColumn::ClaimedAt as usize)?,
        claim_expires_at: row.get(LiveColumn::ClaimExpiresAt as usize)?,
        trace_context: row.get(LiveColumn::TraceContext as usize)?,
        ..read_shared_columns(row, queue)?
    })
}

/// A job's tenant, serial key and unique key.
type JobKeys = (Option<String>, Option<String>, Option<String>);

/// Reads the JSON array of keys in a row for `read_live`. It is null for a job without any.
fn read_keys(row: &Row<'_>) -> rusqlite::Result<Option<JobKeys>> {
    const COLUMN: usize = LiveColumn::Keys as usize;
    let json = row.get_ref(COLUMN)?.as_str_or_null()?;
    json.map(serde_json::from_str)
        .transpose()
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(COLUMN, Type::Text, error.into()))
}

/// Reads the crash that has ended the job's previous attempt, if any, from a row for `read_live`.
pub(crate) fn read_crash(row: &Row<'_>) -> rusqlite::Result<Option<Crash>> {
    Ok(row
        .get_ref(LiveColumn::Crash as usize)?
        .as_str_or_null()?
        .and_then(Crash::named))
}

/// Reads a row of `dead_jobs!`.
pub(crate) fn read_dead(row: &Row<'_>, queue: &Name) -> rusqlite::Result<Job> {
    Ok(Job {
        died_at: row.get(DeadColumn::DiedAt as usize)?,
        tenant: row.get(DeadColumn::Tenant as usize)?,
        serial_key: row.get(DeadColumn::SerialKey as usize)?,
        unique_key: row.get(DeadColumn::UniqueKey as usize)?,
        ..read_shared_columns(row, queue)?
    })
}

/// The size of a job's payload, or 0 if the job could not be read.
pub(crate) fn payload_bytes(job: &rusqlite::Result<Job>) -> usize {
    job.as_ref().map_or(0, |job| job.payload.as_bytes().len())
}

/// Reads the columns that live and dead jobs share. The caller fills in the other fields, and `read_live`
/// replaces the state.
fn read_shared_columns(row: &Row<'_>, queue: &Name) -> rusqlite::Result<Job> {
    Ok(Job {
        id: row.get(Column::Id as usize)?,
        queue: queue.clone(),
        state: JobState::Dead,
        payload: Payload::new(row.get::<_, Vec<u8>>(Column::Payload as usize)?),
        priority: row.get(Column::Priority as usize)?,
        run_at: row.get(Column::RunAt as usize)?,
        attempts: row.get(Column::Attempts as usize)?,
        options: QueueOptions {
            max_attempts: row.get(Column::MaxAttempts as usize)?,
            visibility_timeout_s: row.get(Column::VisibilityTimeout as usize)?,
            backoff_base_s: row.get(Column::BackoffBase as usize)?,
            dead_letter_retention_s: row.get(Column::DeadLetterRetention as usize)?,
        },
        worker: None,
        claimed_at: None,
        claim_expires_at: None,
        created_at: row.get(Column::CreatedAt as usize)?,
        expires_at: row.get(Column::ExpiresAt as usize)?,
        boundary: row.get(Column::Boundary as usize)?,
        last_error: row.get(Column::LastError as usize)?,
        died_at: None,
        trace_context: None,
        tenant: None,
        serial_key: None,
        unique_key: None,
    })
}
