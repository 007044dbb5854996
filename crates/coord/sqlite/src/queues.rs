//! Queues on SQLite: new jobs, and the operations on claimed ones (CQ-*).
//!
//! Claiming writes the worker's name, a random *token* and a deadline into the job's row, and counts an attempt. The
//! claim is *valid* while the row has that worker and token, and the deadline has not passed.

#[cfg(test)]
mod claim_cost;
pub(crate) mod claims;
pub(crate) mod dead;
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

use esker_coord_api::{
    CheckedJob, Claim, ClaimEnd, Crash, Job, JobExtras, JobState, Name, channels, last_attempt_error,
    last_error,
};
use rusqlite::{Connection, params};

use self::{
    jobs::{
        DELETE_PAYLOAD, FeaturesInUse, claimed_state, features_in_use, find_claimed, find_dead, find_live,
        find_queue, move_to_dead,
    },
    keys::{leave_keys, rejoin_tenant, settle_job},
    new_jobs::insert,
    state::state,
};
use crate::{Error, Savepoint, workflows::steps};

/// Deletes the job of a valid claim. It leaves a job with an idempotency key to [`idempotency::ack`], so that
/// the others need only this statement.
pub(crate) const ACK: &str = "DELETE FROM esker_jobs \
     WHERE id = ?1 AND queue_id = ?2 AND token = ?3 AND worker = ?4 AND claim_expires_at >= ?5 \
     AND (options IS NULL OR NOT instr(options, '\"idempotency_key\"'))";
/// Cancels the job `?1` of the queue `?2` at the time `?4`, without its children if `?3` is 1. The parameters may be texts.
pub(crate) const CANCEL: &str =
    "INSERT INTO esker_cancel_job VALUES (CAST(?1 AS INTEGER), ?2, CAST(?3 AS INTEGER), CAST(?4 AS INTEGER))";
const CANCELLED: &str = "SELECT jobs FROM esker_cancelled_count";
const WAS_CANCELLED: &str = "SELECT 1 FROM esker_cancelled_claims WHERE job_id = ?1 AND token = ?2";
/// Ends a claim, and makes its job pending.
///
/// The column `sleeps_on` lists the steps for which a suspended job waits. It doubles as a flag: any value but null
/// means that the job has begun its work. This statement leaves an empty list if the flag was set or `?5` is true.
pub(crate) const MAKE_PENDING: &str = concat!(
    "UPDATE esker_jobs SET state = ",
    state!(Pending),
    ", run_at = ?2, attempts = ?3, last_error = ?4, sleeps_on = iif(?5 OR sleeps_on IS NOT NULL, '', NULL), \
     claim_expires_at = NULL, claimed_at = NULL, token = NULL, worker = NULL, crash = ?6 WHERE id = ?1"
);
const SET_ATTEMPTS: &str = "UPDATE esker_jobs SET attempts = ?2, state = ?3 WHERE id = ?1";
const ADD_OPTIONS: &str = "UPDATE esker_jobs SET options = json_patch(ifnull(options, '{}'), ?2) \
     WHERE id = ?1 AND json_patch(ifnull(options, '{}'), ?2) IS NOT json(options)";
/// True if the job's handler has written a step. A signal is stored as a step too, but does not count until the handler
/// asks for it. Until then it has a `signal_order` and no `begin_order`.
pub(crate) const HAS_BEGUN: &str = "SELECT EXISTS (SELECT 1 FROM esker_job_steps WHERE job_id = ?1 AND (begin_order IS NOT NULL OR signal_order IS NULL))";
/// Copies the job of a valid claim to the done jobs, through the trigger of a view. It has the parameters of `ACK`.
const KEEP_DONE: &str = "INSERT INTO esker_keep_done SELECT id, ?5 FROM esker_jobs \
     WHERE id = ?1 AND queue_id = ?2 AND token = ?3 AND worker = ?4 AND claim_expires_at >= ?5";
/// Gives a job that has not begun its work (`sleeps_on IS NULL`) its unique key back. `OR IGNORE` skips that if another
/// job has taken the key.
const RESTORE_KEY: &str = "UPDATE OR IGNORE esker_job_keys SET unique_key = former_key \
     WHERE job_id = ?1 AND unique_key IS NULL AND NOT key_until_done AND (SELECT sleeps_on IS NULL FROM esker_jobs WHERE id = ?1)";
pub(crate) const EXTEND: &str = "UPDATE esker_jobs SET claim_expires_at = ?2, state = ?3 WHERE id = ?1";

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

/// Deletes the jobs of valid claims. Returns for each claim whether its job was deleted (CQ-03).
pub(crate) fn ack(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claims: &[Claim],
    now: i64,
) -> Result<Vec<bool>, Error> {
    let DeletedClaims {
        acked,
        unblocks_others,
    } = delete_claimed(tx.connection(), queue, claims, now)?;
    if unblocks_others {
        tx.wake(&channels::queue(queue));
    }
    Ok(acked)
}

pub(crate) struct DeletedClaims {
    /// For each claim, whether its job was deleted.
    pub(crate) acked: Vec<bool>,
    /// True if jobs that wait for a place or for the queue's concurrency limit may now start.
    unblocks_others: bool,
}

/// Deletes the jobs of valid claims.
pub(crate) fn delete_claimed(
    conn: &Connection,
    queue: &Name,
    claims: &[Claim],
    now: i64,
) -> Result<DeletedClaims, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(DeletedClaims {
            acked: vec![false; claims.len()],
            unblocks_others: false,
        });
    };

    // One check for the whole batch saves each job the statements for features that nobody uses.
    let FeaturesInUse {
        payloads,
        keys,
        steps,
        settings,
    } = features_in_use(conn)?;
    let settings = settings
        .then(|| settings::gate(conn, id))
        .transpose()?
        .unwrap_or_default()
        .settings;

    let mut unblocks_others = false;
    let mut ack = conn.prepare_cached(ACK)?;
    let mut delete_payload = conn.prepare_cached(DELETE_PAYLOAD)?;
    let mut acked = Vec::with_capacity(claims.len());
    for claim in claims {
        let values = params![claim.id, id, claim.token, claim.worker.as_str(), now];
        if settings.keep_done_s.is_some() || steps && has_begun(conn, claim.id)? {
            conn.prepare_cached(KEEP_DONE)?.execute(values)?;
        }
        let deleted = ack.execute(values)? > 0 || idempotency::ack(conn, values)?;

        if deleted && payloads {
            delete_payload.execute([claim.id])?;
        }
        if deleted && keys {
            unblocks_others |= leave_keys(conn, id, claim.id)?;
        }
        if deleted && steps {
            steps::end(conn, claim.id, "done", now)?;
        }
        unblocks_others |= deleted && settings.concurrency.is_some();
        acked.push(deleted);
    }
    Ok(DeletedClaims {
        acked,
        unblocks_others,
    })
}

/// Makes a claimed job pending again, or moves it to the dead ones (CQ-03, CQ-15).
///
/// Returns the job's new state, or `None` if the claim is no longer valid. `crash` is stored with the job if a crash has ended the attempt.
pub(crate) fn end_claim(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    end: ClaimEnd,
    crash: Option<Crash>,
    now: i64,
) -> Result<Option<JobState>, Error> {
    let mut state = JobState::Dead;
    let was_valid = with_claimed(tx, queue, claim, now, |tx, queue_id, mut job| {
        let snoozes = matches!(end, ClaimEnd::Snooze(_) | ClaimEnd::Decline { .. });
        let mut die = |job: &Job, error: &str| {
            move_to_dead(tx.connection(), queue_id, job, error, now)?;
            wake_next_of_key(tx, queue)
        };

        match end {
            ClaimEnd::Fail(error) => return die(&job, error.as_deref().unwrap_or(last_error::FAILED)),
            ClaimEnd::Retry { error, .. } if job.attempts >= job.options.max_attempts => {
                return die(&job, &last_attempt_error(error, job.last_error.clone()));
            }
            ClaimEnd::Retry { error, delay } => {
                job.last_error = error.or(job.last_error);
                job.run_at = now.saturating_add(delay);
            }
            // The claim has counted an attempt, which a release, a decline and a snooze give back.
            ClaimEnd::Release => job.attempts -= 1,
            ClaimEnd::Decline { reason, delay } => {
                job.attempts -= 1;
                job.last_error = Some(reason);
                job.run_at = now.saturating_add(delay);
            }
            ClaimEnd::Snooze(delay) => {
                job.attempts -= 1;
                job.run_at = now.saturating_add(delay);
            }
        }
        state = JobState::Pending;
        make_pending(tx, &job, snoozes, crash)
    })?;
    Ok(was_valid.then_some(state))
}

/// Sets the number of attempts that a claimed job has used (CJ-21).
pub(crate) fn set_attempts(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    attempts: i64,
    now: i64,
) -> Result<(), Error> {
    with_claimed(tx, queue, claim, now, |tx, _, job| {
        // The state of a claimed job records whether this is its final attempt, so it must be computed again.
        let state = claimed_state(&Job { attempts, ..job });
        tx.connection()
            .execute(SET_ATTEMPTS, params![claim.id, attempts, state.text()])?;
        Ok(())
    })
    .map(drop)
}

/// Merges options into a claimed job, unless it has them.
pub(crate) fn add_options(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    options: &JobExtras,
    now: i64,
) -> Result<(), Error> {
    let Some(json) = options.to_json() else {
        return Ok(());
    };

    with_claimed(tx, queue, claim, now, |tx, _, job| {
        tx.connection()
            .prepare_cached(ADD_OPTIONS)?
            .execute(params![job.id, json])?;
        Ok(())
    })
    .map(drop)
}

/// Moves the deadline of a claim to `extend` seconds from now (CQ-03).
pub(crate) fn heartbeat(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    extend: i64,
    now: i64,
) -> Result<bool, Error> {
    with_claimed(tx, queue, claim, now, |tx, _, mut job| {
        let deadline = now.saturating_add(extend);
        let before = job.claim_expires_at.replace(deadline);
        tx.connection().prepare_cached(EXTEND)?.execute(params![
            job.id,
            deadline,
            claimed_state(&job).text()
        ])?;

        // Idle workers may sleep until the old deadline, so they must learn that the claim expires earlier.
        if before.is_some_and(|before| deadline < before) {
            tx.wake(&channels::queue(queue));
        }
        Ok(())
    })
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

/// Wakes the workers after the end of a job, if others may have waited for its serial key or for a free place.
pub(crate) fn wake_next_of_key(tx: &mut Savepoint<'_>, queue: &Name) -> Result<(), Error> {
    let features = features_in_use(tx.connection())?;
    if features.keys || features.settings {
        tx.wake(&channels::queue(queue));
    }
    Ok(())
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

/// Runs `then` on the job of a claim, unless the claim has expired. Returns whether it ran.
///
/// `then` gets the id of the queue, and the job without its payload.
pub(crate) fn with_claimed(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    now: i64,
    then: impl FnOnce(&mut Savepoint<'_>, i64, Job) -> Result<(), Error>,
) -> Result<bool, Error> {
    let Some(id) = find_queue(tx.connection(), queue)? else {
        return Ok(false);
    };
    match find_claimed(tx.connection(), id, queue, claim, now)? {
        Some(job) => then(tx, id, job).map(|()| true),
        None => Ok(false),
    }
}

/// Makes a job pending and wakes the workers, because it may be ready before the job that they wait for.
///
/// A job that `snoozes` counts as having begun its work, as does one with a saved step.
fn make_pending(tx: &mut Savepoint<'_>, job: &Job, snoozes: bool, crash: Option<Crash>) -> Result<(), Error> {
    let conn = tx.connection();
    let has_begun = snoozes
        || conn
            .prepare_cached(HAS_BEGUN)?
            .query_one([job.id], |row| row.get(0))?;

    conn.prepare_cached(MAKE_PENDING)?.execute(params![
        job.id,
        job.run_at,
        job.attempts,
        job.last_error,
        has_begun,
        crash.map(Crash::as_str)
    ])?;

    // The job competes for its tenant's places again. If it has used no attempt, it may also regain its unique key,
    // and the places of its serial key are assigned anew.
    rejoin_tenant(conn, job.id)?;
    if job.attempts == 0 {
        conn.prepare_cached(RESTORE_KEY)?.execute([job.id])?;
        settle_job(conn, job.id)?;
    }

    tx.wake(&channels::queue(&job.queue));
    Ok(())
}
