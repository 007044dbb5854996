//! The operations on a claimed job, other than its acknowledgement. Each changes nothing unless the claim is valid.

use esker_coord_api::{
    Claim, ClaimEnd, Crash, Job, JobExtras, JobState, Name, channels, last_attempt_error, last_error,
};
use rusqlite::params;

use super::{
    dying::move_to_dead,
    has_begun,
    jobs::{claimed_state, features_in_use, find_claimed, find_queue},
    keys::{rejoin_tenant, settle_job},
    state::state,
};
use crate::{Error, Savepoint};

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
/// Gives a job that has not begun its work (`sleeps_on IS NULL`) its unique key back. `OR IGNORE` skips that if another
/// job has taken the key.
const RESTORE_KEY: &str = "UPDATE OR IGNORE esker_job_keys SET unique_key = former_key \
     WHERE job_id = ?1 AND unique_key IS NULL AND NOT key_until_done AND (SELECT sleeps_on IS NULL FROM esker_jobs WHERE id = ?1)";
pub(crate) const EXTEND: &str = "UPDATE esker_jobs SET claim_expires_at = ?2, state = ?3 WHERE id = ?1";

/// Makes a claimed job pending again, or moves it to the dead ones (CQ-03, CQ-15).
///
/// Returns the job's new state, or `None` if the claim is no longer valid. If the attempt crashed, `crash` is stored
/// with the job.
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

/// Wakes the workers after the end of a job, if others may have waited for its serial key or for a free place.
fn wake_next_of_key(tx: &mut Savepoint<'_>, queue: &Name) -> Result<(), Error> {
    let features = features_in_use(tx.connection())?;
    if features.keys || features.settings {
        tx.wake(&channels::queue(queue));
    }
    Ok(())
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
    let Some(queue_id) = find_queue(tx.connection(), queue)? else {
        return Ok(false);
    };
    match find_claimed(tx.connection(), queue_id, queue, claim, now)? {
        Some(job) => then(tx, queue_id, job).map(|()| true),
        None => Ok(false),
    }
}

/// Makes a job pending and wakes the workers, because it may be ready before the job that they wait for.
///
/// A job that `snoozes` counts as having begun its work, as does one with a saved step.
fn make_pending(tx: &mut Savepoint<'_>, job: &Job, snoozes: bool, crash: Option<Crash>) -> Result<(), Error> {
    let conn = tx.connection();
    let has_begun = snoozes || has_begun(conn, job.id)?;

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
