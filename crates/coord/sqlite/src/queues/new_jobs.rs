//! Stores new jobs, with their keys and their large payloads (CQ-09).

use std::collections::BTreeSet;

use esker_coord_api::{CheckedJob, JobOptions, Name, Payload};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    idempotency,
    jobs::{MAX_INLINE_BYTES, find_or_add_queue},
    keys::{settle, take_key},
    state::state,
};
use crate::Error;

const QUEUE_OF_NEW: &str = "SELECT id, keeps_journal, (SELECT gate ->> '$.settings.job_options' FROM esker_queue_settings WHERE queue_id = id) \
     FROM esker_queues WHERE name = ?1";
/// Reserves `?1` job ids, and returns the last.
pub(crate) const NEXT_IDS: &str = "UPDATE esker_job_ids SET last_id = last_id + ?1 RETURNING last_id";
/// Stores a new job. `?13` is true if it needs a place, and so begins as `waiting`.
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
pub(crate) const INSERT_PAYLOAD: &str = "INSERT INTO esker_job_payloads (job_id, payload) VALUES (?1, ?2)";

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
            && let Some(holder) = take_key(conn, queue, key, Some(job), now)?
        {
            *id = holder;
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
            store_if_large(conn, *id, &job.payload)?,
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

/// The payload for the job's row, or `None` for a large one, which this stores in its own table.
fn store_if_large<'p>(
    conn: &Connection,
    id: i64,
    payload: &'p Payload,
) -> rusqlite::Result<Option<&'p [u8]>> {
    let bytes = payload.as_bytes();
    if bytes.len() <= MAX_INLINE_BYTES {
        return Ok(Some(bytes));
    }
    conn.prepare_cached(INSERT_PAYLOAD)?.execute(params![id, bytes])?;
    Ok(None)
}
