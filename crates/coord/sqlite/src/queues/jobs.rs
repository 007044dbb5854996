//! The rows of jobs: reading, inserting, and moving them between the live and the dead ones.
//!
//! A job is *live* until it is acknowledged, cancelled or *dead* (failed permanently). A *claim* is a worker's temporary
//! hold on it. A job's optional keys are in `esker_job_keys`:
//!
//! - A *unique key* deduplicates: only one job of a queue holds it at a time. A job gives it up when it starts, unless
//!   `key_until_done` is set. The key then moves to the column `former_key`.
//! - Jobs with the same *serial key* or *tenant* (a customer) share a limited number of *slots*, and only a job with a
//!   slot can be claimed. To *settle* the key or tenant is to decide which of its jobs have a slot. The others are in
//!   the state `waiting`.
//!
//! Those rules are triggers on views, so that plain SQL can use them too. An insert into `esker_take_key`,
//! `esker_settle_key`, `esker_settle_tenant` or `esker_rejoin_tenant` stores no row, and acts as a procedure call.
//!
//! An *idempotency key* names a request to enqueue, and is remembered even after its job is done. A *step* is a part of
//! a job whose result is saved. The column `in_journal` says that the job's changes are recorded in its queue's
//! *journal*, a stream. `boundary` is the due time for which a schedule has enqueued the job.

use std::collections::BTreeSet;

use esker_coord_api::{
    CheckedJob, Claim, Crash, Job, JobOptions, JobState, LocalName, Name, Payload, QueueOptions,
    death_reason, is_claimable, last_attempt_error, last_error,
};
use rusqlite::{Connection, OptionalExtension, Row, params, types::Type};

use super::{
    idempotency,
    state::{State, state},
};
use crate::{Error, workflows::steps};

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

/// The column list of the two macros above. `read_live`, `read_crash` and `common` read the columns by position.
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
const QUEUE_OF_NEW: &str = "SELECT id, keeps_journal, (SELECT gate ->> '$.settings.job_options' FROM esker_queue_settings WHERE queue_id = id) \
     FROM esker_queues WHERE name = ?1";
const ADD_QUEUE: &str = "INSERT INTO esker_queues (name) VALUES (?1)";
/// Reserves `?1` job ids, and returns the last.
pub(crate) const NEXT_IDS: &str = "UPDATE esker_job_ids SET last_id = last_id + ?1 RETURNING last_id";
/// Stores a new job. `?13` is true if it needs a slot, and so begins as `waiting`.
pub(crate) const INSERT: &str = concat!(
    "INSERT INTO esker_jobs (id, queue_id, state, priority, run_at, attempts, max_attempts, visibility_timeout_s, \
     backoff_base_s, dead_letter_retention_s, created_at, expires_at, boundary, payload, in_journal, trace_context, options) \
     VALUES (?1, ?2, iif(?13, ",
    state!(Waiting),
    ", ",
    state!(Pending),
    "), ?3, ?4, 0, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?14, ?15, ?16)"
);
/// A new job waits for its serial key if it has one, and otherwise for its tenant.
const INSERT_KEYS: &str = "INSERT INTO esker_job_keys (job_id, queue_id, unique_key, key_until_done, serial_key, \
     serial_limit, run_at, waits, tenant, tenant_limit, tenant_waits, key_space) \
     SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?5 IS NOT NULL, ?8, ?9, iif(?8 IS NOT NULL AND ?5 IS NULL, 1, NULL), key_space \
     FROM esker_queues WHERE id = ?2";
const SETTLE_TENANT: &str =
    "INSERT INTO esker_settle_tenant SELECT key_space, ?2, ?3 FROM esker_queues WHERE id = ?1";
const REJOIN_TENANT: &str = "INSERT INTO esker_rejoin_tenant VALUES (?1)";
const DELETE_KEYS: &str = "DELETE FROM esker_job_keys WHERE job_id = ?1";
/// Requests a unique key. `on_repeat` says what to do if another job holds the key.
const TAKE_KEY: &str = "INSERT INTO esker_take_key (queue_id, unique_key, on_repeat, run_at, expires_at, taken_at) \
     VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
/// The result of `TAKE_KEY`: the job that keeps the unique key, or null if the key is free.
const STANDING: &str = "SELECT standing_id FROM esker_job_ids";
/// A job's serial key with its limit, and whether the job has a tenant.
const SERIAL: &str =
    "SELECT serial_key, serial_limit, tenant IS NOT NULL FROM esker_job_keys WHERE job_id = ?1";
const SETTLE_JOB: &str = "INSERT INTO esker_settle_key \
     SELECT key_space, serial_key, serial_limit FROM esker_job_keys WHERE job_id = ?1 AND serial_key IS NOT NULL";
pub(crate) const SETTLE: &str =
    "INSERT INTO esker_settle_key SELECT key_space, ?2, ?3 FROM esker_queues WHERE id = ?1";
pub(crate) const INSERT_PAYLOAD: &str = "INSERT INTO esker_job_payloads (job_id, payload) VALUES (?1, ?2)";
/// For [`features_in_use`].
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
/// Copies a live job, with its keys and payload, to `esker_dead_jobs`.
pub(crate) const INSERT_DEAD: &str = concat!(
    "INSERT INTO esker_dead_jobs (id, queue_id, priority, run_at, attempts, max_attempts, visibility_timeout_s, \
     backoff_base_s, dead_letter_retention_s, created_at, expires_at, boundary, last_error, died_at, delete_at, \
     serial_key, serial_limit, tenant, unique_key, key_until_done, in_journal, options, holds_key, payload) \
     SELECT id, esker_jobs.queue_id, priority, esker_jobs.run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, \
     dead_letter_retention_s, created_at, expires_at, boundary, ?2, ?3, ?4, \
     serial_key, serial_limit, tenant, ifnull(unique_key, former_key), key_until_done, in_journal, options, \
     nullif(serial_key IS NOT NULL AND serial_limit = 1 AND ifnull(expires_at > ?3, true), false), ",
    live_payload!(),
    " FROM esker_jobs LEFT JOIN esker_job_keys ON job_id = id WHERE id = ?1"
);

/// The id of a queue, if it has ever had a job or settings.
pub(crate) fn find_queue(conn: &Connection, queue: &Name) -> rusqlite::Result<Option<i64>> {
    conn.prepare_cached(FIND_QUEUE)?
        .query_one([queue.as_str()], |row| row.get(0))
        .optional()
}

/// The id of a queue, which need not exist yet.
pub(crate) fn find_or_add_queue(conn: &Connection, queue: &Name) -> rusqlite::Result<i64> {
    if let Some(queue) = find_queue(conn, queue)? {
        return Ok(queue);
    }
    conn.prepare_cached(ADD_QUEUE)?.execute([queue.as_str()])?;
    Ok(conn.last_insert_rowid())
}

/// Stores jobs, and returns their ids in order. A job whose unique key or idempotency key is taken gets the
/// id of the job that has the key (CJ-12).
pub(crate) fn insert(
    conn: &Connection,
    queue: &Name,
    jobs: &[CheckedJob],
    now: i64,
) -> Result<Vec<i64>, Error> {
    let count = i64::try_from(jobs.len()).unwrap_or(i64::MAX);
    let found = conn
        .prepare_cached(QUEUE_OF_NEW)?
        .query_one([queue.as_str()], |row| row.try_into());
    let (queue_id, in_journal, declared): (i64, Option<bool>, Option<String>) = match found.optional()? {
        Some(found) => found,
        None => (find_or_add_queue(conn, queue)?, None, None),
    };
    let declared: Option<JobOptions> = declared.and_then(|json| serde_json::from_str(&json).ok());
    let completed: Option<Vec<_>> = declared.map(|declared| {
        jobs.iter()
            .map(|job| job.with_declared(queue, &declared))
            .collect()
    });
    let jobs = completed.as_deref().unwrap_or(jobs);
    let queue = queue_id;

    // Reserve an id for each job. A duplicate leaves its id unused, and reports that of the existing job.
    let last: i64 = conn
        .prepare_cached(NEXT_IDS)?
        .query_one([count], |row| row.get(0))?;
    let mut ids: Vec<i64> = (last - count + 1..=last).collect();

    let mut insert = conn.prepare_cached(INSERT)?;
    for (job, id) in jobs.iter().zip(&mut ids) {
        if let Some(key) = job.extras.idempotency()
            && let Some(first) = idempotency::take(conn, queue, key, *id, now)?
        {
            *id = first;
            continue;
        }

        let unique = job.keys.unique();
        if let Some((key, _)) = unique
            && let Some(standing) = take_key(conn, queue, key, Some(job), now)?
        {
            *id = standing;
            continue;
        }

        let serial = job.keys.serial();
        let tenant = &job.extras.tenant;
        insert.execute(params![
            *id,
            queue,
            job.priority,
            job.run_at(now),
            job.options.max_attempts,
            job.options.visibility_timeout_s,
            job.options.backoff_base_s,
            job.options.dead_letter_retention_s,
            now,
            job.expires_at(now),
            job.boundary,
            inline(conn, *id, &job.payload)?,
            serial.is_some() || tenant.is_some(),
            in_journal,
            job.trace_context,
            job.extras.to_json(),
        ])?;

        if unique.is_some() || serial.is_some() || tenant.is_some() {
            conn.prepare_cached(INSERT_KEYS)?.execute(params![
                *id,
                queue,
                unique.map(|(key, _)| key),
                unique.map(|(_, until_done)| until_done),
                serial.map(|(key, _)| key),
                serial.map(|(_, limit)| limit),
                job.run_at(now),
                tenant,
                job.extras.tenant_limit,
            ])?;
        }
    }

    // Jobs with a serial key or a tenant were stored as waiting. Which of them can be claimed is decided once
    // for each key and tenant, not once for each job.
    let serials: BTreeSet<(&str, i64)> = jobs.iter().filter_map(|job| job.keys.serial()).collect();
    for (key, limit) in serials {
        settle(conn, queue, key, limit)?;
    }
    let tenants = jobs
        .iter()
        .filter_map(|job| job.extras.tenant.as_ref().zip(job.extras.tenant_limit));
    for (tenant, limit) in BTreeSet::from_iter(tenants) {
        conn.prepare_cached(SETTLE_TENANT)?
            .execute(params![queue, tenant, limit])?;
    }
    Ok(ids)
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

/// Deletes the keys of a job that has ended, and unblocks the next job with its serial key or its tenant.
/// Returns whether it had either.
pub(crate) fn leave_keys(conn: &Connection, queue: i64, id: i64) -> rusqlite::Result<bool> {
    let keys: Option<(Option<String>, Option<i64>, bool)> = conn
        .prepare_cached(SERIAL)?
        .query_one([id], |row| row.try_into())
        .optional()?;
    let Some((key, limit, has_tenant)) = keys else {
        return Ok(false);
    };

    conn.prepare_cached(DELETE_KEYS)?.execute([id])?;
    if let (Some(key), Some(limit)) = (&key, limit) {
        settle(conn, queue, key, limit)?;
    }
    Ok(key.is_some() || has_tenant)
}

/// Makes a pending job compete for its tenant's slots again, if it has a tenant (CQ-16).
pub(crate) fn rejoin_tenant(conn: &Connection, id: i64) -> rusqlite::Result<()> {
    conn.prepare_cached(REJOIN_TENANT)?.execute([id]).map(drop)
}

/// Settles the serial key of a job, if it has one.
pub(crate) fn settle_job(conn: &Connection, id: i64) -> rusqlite::Result<()> {
    conn.prepare_cached(SETTLE_JOB)?.execute([id]).map(drop)
}

/// Decides which jobs with a serial key can be claimed, after one was added, ended or moved (CJ-12).
pub(crate) fn settle(conn: &Connection, queue: i64, key: &str, limit: i64) -> rusqlite::Result<()> {
    conn.prepare_cached(SETTLE)?
        .execute(params![queue, key, limit])
        .map(drop)
}

/// Takes a unique key for a new job. `job` is `None` for a dead job that becomes live again, which never displaces the
/// key's holder. Returns the holder's id if it keeps the key, and `None` if the key is free.
pub(crate) fn take_key(
    conn: &Connection,
    queue: i64,
    key: &str,
    job: Option<&CheckedJob>,
    now: i64,
) -> rusqlite::Result<Option<i64>> {
    let repeat = job.map_or("skip", |job| job.keys.on_repeat.as_str());
    let run_at = job.map(|job| job.run_at(now));
    let expires_at = job.and_then(|job| job.expires_at(now));

    // A trigger makes the decision. It cannot return a value, so it leaves the id in a table.
    conn.prepare_cached(TAKE_KEY)?
        .execute(params![queue, key, repeat, run_at, expires_at, now])?;
    conn.prepare_cached(STANDING)?.query_one([], |row| row.get(0))
}

/// The payload for the job's row, or `None` for a large one, which this stores in its own table.
fn inline<'p>(conn: &Connection, id: i64, payload: &'p Payload) -> rusqlite::Result<Option<&'p [u8]>> {
    let bytes = payload.as_bytes();
    if bytes.len() <= MAX_INLINE_BYTES {
        return Ok(Some(bytes));
    }
    conn.prepare_cached(INSERT_PAYLOAD)?.execute(params![id, bytes])?;
    Ok(None)
}

/// Moves a live job to the dead ones (CQ-05).
pub(crate) fn move_to_dead(
    conn: &Connection,
    queue: i64,
    job: &Job,
    error: &str,
    now: i64,
) -> rusqlite::Result<()> {
    let delete_at = job
        .options
        .dead_letter_retention_s
        .map(|retention| now.saturating_add(retention));
    conn.prepare_cached(INSERT_DEAD)?
        .execute(params![job.id, error, now, delete_at])?;
    conn.prepare_cached(DELETE)?.execute([job.id, queue])?;
    conn.prepare_cached(DELETE_PAYLOAD)?.execute([job.id])?;
    leave_keys(conn, queue, job.id)?;
    steps::end(conn, job.id, "dead", now)
}

/// Moves a live job to the dead ones if it has expired or has used its last attempt. If it did, returns the job's error.
///
/// With `sweep`, an expired job dies even while a worker has a valid claim on it.
pub(crate) fn move_if_dead(
    conn: &Connection,
    queue: i64,
    job: &Job,
    now: i64,
    sweep: bool,
) -> rusqlite::Result<Option<String>> {
    let error = match death_reason(job, now, sweep) {
        None => return Ok(None),
        // Keep the error of the last attempt in the message.
        Some(last_error::MAX_ATTEMPTS) => last_attempt_error(None, job.last_error.clone()),
        Some(error) => error.to_owned(),
    };

    move_to_dead(conn, queue, job, &error, now)?;
    Ok(Some(error))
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
    queue: i64,
    name: &Name,
    id: i64,
) -> rusqlite::Result<Option<Job>> {
    conn.prepare_cached(LIVE)?
        .query_one([id, queue], |row| read_live(row, name))
        .optional()
}

/// A dead job of the queue.
pub(crate) fn find_dead(
    conn: &Connection,
    queue: i64,
    name: &Name,
    id: i64,
) -> rusqlite::Result<Option<Job>> {
    conn.prepare_cached(DEAD)?
        .query_one([id, queue], |row| read_dead(row, name))
        .optional()
}

/// The job of a claim that has not expired (CQ-03).
pub(crate) fn find_claimed(
    conn: &Connection,
    queue: i64,
    name: &Name,
    claim: &Claim,
    now: i64,
) -> rusqlite::Result<Option<Job>> {
    let claim = params![claim.id, queue, claim.token, claim.worker.as_str(), now];
    conn.prepare_cached(CLAIMED)?
        .query_one(claim, |row| read_live(row, name))
        .optional()
}

/// Reads a row of `live_jobs!` or `live_jobs_without_payload!`.
pub(crate) fn read_live(row: &Row<'_>, queue: &Name) -> rusqlite::Result<Job> {
    let worker: Option<String> = row.get(13)?;
    let keys = row
        .get_ref(18)?
        .as_str_or_null()?
        .map(serde_json::from_str)
        .transpose();
    let (tenant, serial_key, unique_key) = keys
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(18, Type::Text, error.into()))?
        .unwrap_or_default();
    Ok(Job {
        tenant,
        serial_key,
        unique_key,
        state: match worker {
            Some(_) => JobState::Processing,
            None => JobState::Pending,
        },
        worker: worker.map(LocalName::trusted),
        claimed_at: row.get(14)?,
        claim_expires_at: row.get(15)?,
        trace_context: row.get(16)?,
        ..common(row, queue)?
    })
}

/// Reads the crash that has ended the job's previous attempt, if any, from a row for `read_live`.
pub(crate) fn read_crash(row: &Row<'_>) -> rusqlite::Result<Option<Crash>> {
    Ok(row.get_ref(17)?.as_str_or_null()?.and_then(Crash::named))
}

/// Reads a row of `dead_jobs!`.
pub(crate) fn read_dead(row: &Row<'_>, queue: &Name) -> rusqlite::Result<Job> {
    Ok(Job {
        died_at: row.get(13)?,
        tenant: row.get(14)?,
        serial_key: row.get(15)?,
        unique_key: row.get(16)?,
        ..common(row, queue)?
    })
}

/// The size of a job's payload, which counts against the size limit of a page.
pub(crate) fn payload_bytes(job: &rusqlite::Result<Job>) -> usize {
    job.as_ref().map_or(0, |job| job.payload.as_bytes().len())
}

/// Reads the first 13 columns, which live and dead jobs share. The caller fills in the other fields, and `read_live`
/// replaces the state.
fn common(row: &Row<'_>, queue: &Name) -> rusqlite::Result<Job> {
    Ok(Job {
        id: row.get(0)?,
        queue: queue.clone(),
        state: JobState::Dead,
        payload: Payload::new(row.get::<_, Vec<u8>>(12)?),
        priority: row.get(1)?,
        run_at: row.get(2)?,
        attempts: row.get(3)?,
        options: QueueOptions {
            max_attempts: row.get(4)?,
            visibility_timeout_s: row.get(5)?,
            backoff_base_s: row.get(6)?,
            dead_letter_retention_s: row.get(7)?,
        },
        worker: None,
        claimed_at: None,
        claim_expires_at: None,
        created_at: row.get(8)?,
        expires_at: row.get(9)?,
        boundary: row.get(10)?,
        last_error: row.get(11)?,
        died_at: None,
        trace_context: None,
        tenant: None,
        serial_key: None,
        unique_key: None,
    })
}
