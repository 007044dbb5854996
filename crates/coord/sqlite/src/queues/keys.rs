//! The unique keys, serial keys and tenants of jobs, which are in `esker_job_keys` (CJ-12).
//!
//! A job gives its unique key up when it starts, unless `key_until_done` is set. The key then moves to the column
//! `former_key`.
//!
//! The rules are triggers on views, so that plain SQL can use them too: `keys.sql` and `tenants.sql` have them.

use esker_coord_api::CheckedJob;
use rusqlite::{Connection, OptionalExtension, params};

const REJOIN_TENANT: &str = "INSERT INTO esker_rejoin_tenant VALUES (?1)";
const DELETE_KEYS: &str = "DELETE FROM esker_job_keys WHERE job_id = ?1";
/// Requests a unique key. `on_repeat` says what to do if another job holds the key.
const TAKE_KEY: &str = "INSERT INTO esker_take_key (queue_id, unique_key, on_repeat, run_at, expires_at, taken_at) \
     VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
/// The result of `TAKE_KEY`: the job that keeps the unique key, or null if the key is free.
const KEY_HOLDER: &str = "SELECT standing_id FROM esker_job_ids";
/// A job's serial key with its limit, and whether the job has a tenant.
const SERIAL: &str =
    "SELECT serial_key, serial_limit, tenant IS NOT NULL FROM esker_job_keys WHERE job_id = ?1";
const SETTLE_JOB: &str = "INSERT INTO esker_settle_key \
     SELECT key_space, serial_key, serial_limit FROM esker_job_keys WHERE job_id = ?1 AND serial_key IS NOT NULL";
pub(crate) const SETTLE: &str =
    "INSERT INTO esker_settle_key SELECT key_space, ?2, ?3 FROM esker_queues WHERE id = ?1";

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

/// Makes a pending job compete for its tenant's places again, if it has a tenant (CQ-16).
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
    conn.prepare_cached(KEY_HOLDER)?.query_one([], |row| row.get(0))
}
