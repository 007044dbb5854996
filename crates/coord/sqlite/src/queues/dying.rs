//! Moves live jobs to the dead ones.

use esker_coord_api::{DeathCheck, Job, death_reason, last_attempt_error, last_error};
use rusqlite::{Connection, params};

use super::{
    jobs::{DELETE, DELETE_PAYLOAD, live_payload},
    keys::leave_keys,
};
use crate::workflows::steps;

/// Copies a live job, with its keys and payload, to `esker_dead_jobs`. The column `in_journal` says that the job's
/// changes are recorded in its queue's journal.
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

/// Moves a live job to the dead ones (CQ-05).
pub(crate) fn move_to_dead(
    conn: &Connection,
    queue_id: i64,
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
    conn.prepare_cached(DELETE)?.execute([job.id, queue_id])?;
    conn.prepare_cached(DELETE_PAYLOAD)?.execute([job.id])?;
    leave_keys(conn, queue_id, job.id)?;
    steps::end(conn, job.id, "dead", now)
}

/// Moves a live job to the dead ones if it has expired or has used its last attempt. If it did, returns the job's error.
pub(crate) fn move_if_dead(
    conn: &Connection,
    queue_id: i64,
    job: &Job,
    now: i64,
    check: DeathCheck,
) -> rusqlite::Result<Option<String>> {
    let error = match death_reason(job, now, check) {
        None => return Ok(None),
        // Keep the error of the last attempt in the message.
        Some(last_error::MAX_ATTEMPTS) => last_attempt_error(None, job.last_error.clone()),
        Some(error) => error.to_owned(),
    };

    move_to_dead(conn, queue_id, job, &error, now)?;
    Ok(Some(error))
}
