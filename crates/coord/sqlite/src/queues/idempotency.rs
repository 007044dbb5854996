//! Idempotency keys (CJ-32). `idempotency.sql` has their table, and applies them in plain SQL.
//!
//! A key lasts while its job is live or dead, and for `ttl_s` seconds after it has ended.
//!
//! If `has_ended` is set, `due_at` is the key's expiry. Otherwise it is the time at which a sweep checks that the job
//! still exists, because a job can also vanish without an acknowledgement, for example by a cancellation.

use esker_coord_api::{MAX_PRUNED, MIN_KEY_CHECK_INTERVAL_S, Name};
use rusqlite::{Connection, OptionalExtension, ToSql, params};

/// The job of a key that has not expired.
pub(crate) const FIRST_JOB: &str = "SELECT job_id FROM esker_idempotency_keys \
     WHERE queue_id = ?1 AND idempotency_key = ?2 AND (NOT has_ended OR due_at > ?3)";
const REMEMBER: &str = "INSERT OR REPLACE INTO esker_idempotency_keys VALUES (?1, ?2, ?3, ?4, false, ?5)";
/// Deletes a job that is done, if its claim is still valid at the time `?5`.
const ACK: &str = "DELETE FROM esker_jobs \
     WHERE id = ?1 AND queue_id = ?2 AND token = ?3 AND worker = ?4 AND claim_expires_at >= ?5";
/// Starts the expiry of a job's key. Takes the parameters of `ACK`. The cast makes the sum saturate.
pub(crate) const END: &str = "UPDATE esker_idempotency_keys \
     SET has_ended = true, due_at = CAST(?5 + ttl_s AS INTEGER) WHERE job_id = ?1 AND NOT has_ended";
/// The keys of the queue `?1` that are due at the time `?2`. `CROSS JOIN` makes SQLite look up the queue first.
pub(crate) const DUE: &str = "SELECT k.rowid, has_ended FROM esker_queues q \
     CROSS JOIN esker_idempotency_keys k ON queue_id = q.id WHERE q.name = ?1 AND due_at <= ?2";
/// Starts the expiry of a key whose job is gone. Otherwise it sets the next check, at least `?3` seconds from now.
const CHECK: &str = "UPDATE esker_idempotency_keys SET (has_ended, due_at) = \
     (SELECT is_gone, CAST(?2 + max(ttl_s, iif(is_gone, 0, ?3)) AS INTEGER) \
        FROM (SELECT NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = job_id) \
            AND NOT EXISTS (SELECT 1 FROM esker_dead_jobs WHERE id = job_id) AS is_gone)) \
     WHERE rowid = ?1";
const DELETE: &str = "DELETE FROM esker_idempotency_keys WHERE rowid = ?1";
const FORGET: &str =
    "DELETE FROM esker_idempotency_keys WHERE queue_id = (SELECT id FROM esker_queues WHERE name = ?1)";

/// Takes a key for the new job `id`, or returns the id of the job that has it.
pub(crate) fn take(
    conn: &Connection,
    queue: i64,
    (key, ttl_s): (&str, i64),
    id: i64,
    now: i64,
) -> rusqlite::Result<Option<i64>> {
    let first = conn
        .prepare_cached(FIRST_JOB)?
        .query_one(params![queue, key, now], |row| row.get(0))
        .optional()?;

    if first.is_none() {
        let due_at = now.saturating_add(ttl_s.max(MIN_KEY_CHECK_INTERVAL_S));
        conn.prepare_cached(REMEMBER)?
            .execute(params![queue, key, id, ttl_s, due_at])?;
    }
    Ok(first)
}

/// Deletes the job of a valid claim, and starts the time for which its key is remembered. `claim` has the
/// parameters of [`crate::queues::acks::ACK`]. Returns whether the claim was valid.
pub(crate) fn ack(conn: &Connection, claim: &[&dyn ToSql]) -> rusqlite::Result<bool> {
    let is_deleted = conn.prepare_cached(ACK)?.execute(claim)? > 0;
    if is_deleted {
        conn.prepare_cached(END)?.execute(claim)?;
    }
    Ok(is_deleted)
}

/// True if [`sweep`] has work.
pub(crate) fn is_sweep_due(conn: &Connection, queue: &Name, now: i64) -> rusqlite::Result<bool> {
    conn.prepare_cached(DUE)?.exists(params![queue.as_str(), now])
}

/// Handles up to `MAX_PRUNED` keys that are due, and returns their number. It deletes those that have expired, and
/// checks the jobs of the others.
pub(crate) fn sweep(conn: &Connection, queue: &Name, now: i64) -> rusqlite::Result<usize> {
    let due: Vec<(i64, bool)> = conn
        .prepare_cached(DUE)?
        .query_map(params![queue.as_str(), now], |row| row.try_into())?
        .take(MAX_PRUNED)
        .collect::<Result<_, _>>()?;

    for &(row, has_ended) in &due {
        if has_ended {
            conn.prepare_cached(DELETE)?.execute([row])?;
        } else {
            conn.prepare_cached(CHECK)?
                .execute([row, now, MIN_KEY_CHECK_INTERVAL_S])?;
        }
    }
    Ok(due.len())
}

/// Deletes all keys of a queue.
pub(crate) fn forget(conn: &Connection, queue: &Name) -> rusqlite::Result<()> {
    conn.execute(FORGET, [queue.as_str()]).map(drop)
}
