//! Queues on SQLite: the operations on single jobs, whether claimed or not (CQ-*).
//!
//! Claiming writes the worker's name, a random *token* and a deadline into the job's row, and counts an attempt. The
//! claim is *valid* while the row has that worker and token, and the deadline has not passed. `acks.rs` and
//! `claimed_jobs.rs` have the operations that need a valid claim.

pub(crate) mod acks;
#[cfg(test)]
mod claim_cost;
pub(crate) mod claimed_jobs;
pub(crate) mod claims;
pub(crate) mod dead;
pub(crate) mod dying;
pub(crate) mod ended;
mod engine;
pub(crate) mod exchange;
pub(crate) mod expired;
pub(crate) mod idempotency;
pub(crate) mod jobs;
pub(crate) mod journal;
mod keyed;
pub(crate) mod keys;
pub(crate) mod large_writes;
pub(crate) mod new_jobs;
pub(crate) mod places;
pub(crate) mod polls;
pub(crate) mod settings;
pub(crate) mod state;

use esker_coord_api::{CheckedJob, Claim, Job, Name, channels};
use rusqlite::{Connection, params};

use self::{
    jobs::{find_dead, find_live, find_queue},
    new_jobs::insert,
};
use crate::{Error, Savepoint};

/// Cancels the job `?1` of the queue `?2` at the time `?4`, without its children if `?3` is 1. The parameters may be texts.
pub(crate) const CANCEL: &str =
    "INSERT INTO esker_cancel_job VALUES (CAST(?1 AS INTEGER), ?2, CAST(?3 AS INTEGER), CAST(?4 AS INTEGER))";
const CANCELLED: &str = "SELECT jobs FROM esker_cancelled_count";
const WAS_CANCELLED: &str = "SELECT 1 FROM esker_cancelled_claims WHERE job_id = ?1 AND token = ?2";
/// True if the job's handler has written a step. A signal is stored as a step too, but does not count until the handler
/// asks for it. Until then it has a `signal_order` and no `begin_order`.
const HAS_BEGUN: &str = "SELECT EXISTS (SELECT 1 FROM esker_job_steps WHERE job_id = ?1 AND (begin_order IS NOT NULL OR signal_order IS NULL))";

/// Stores jobs and returns their ids (CQ-09).
pub(crate) fn enqueue(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    jobs: &[CheckedJob],
    now: i64,
) -> Result<Vec<i64>, Error> {
    if jobs.is_empty() {
        return Ok(Vec::new());
    }

    let ids = insert(tx.connection(), queue, jobs, now)?;
    tx.wake(&channels::queue(queue));
    Ok(ids)
}

/// Returns `true` if the job has a step of its own, such as its result.
pub(crate) fn has_begun(conn: &Connection, id: i64) -> rusqlite::Result<bool> {
    conn.prepare_cached(HAS_BEGUN)?.query_one([id], |row| row.get(0))
}

/// Whether a cancellation reaches the job's descendants (CP-12).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Children {
    Cancel,
    Keep,
}

/// Deletes a live job, also a claimed one, and returns the number of deleted jobs (CQ-06).
pub(crate) fn cancel(
    conn: &Connection,
    queue: &Name,
    id: i64,
    children: Children,
    now: i64,
) -> Result<u64, Error> {
    conn.prepare_cached(CANCEL)?
        .execute(params![id, queue.as_str(), children == Children::Keep, now])?;
    let cancelled: i64 = conn.prepare_cached(CANCELLED)?.query_one([], |row| row.get(0))?;
    Ok(cancelled.unsigned_abs())
}

/// Returns whether a job was cancelled under this claim.
pub(crate) fn was_cancelled(conn: &Connection, claim: &Claim) -> Result<bool, Error> {
    Ok(conn
        .prepare_cached(WAS_CANCELLED)?
        .exists([claim.id, claim.token])?)
}

/// A live or dead job of the queue (CQ-05).
pub(crate) fn get_job(conn: &Connection, queue: &Name, id: i64) -> Result<Option<Job>, Error> {
    let Some(queue_id) = find_queue(conn, queue)? else {
        return Ok(None);
    };
    match find_live(conn, queue_id, queue, id)? {
        Some(job) => Ok(Some(job)),
        None => Ok(find_dead(conn, queue_id, queue, id)?),
    }
}
