//! Moves back the stored times that lie in the future because the clock was set back (CX-14).
//!
//! These times would otherwise block jobs until the clock has caught up:
//!
//! - The deadline of a claim. The engine's interface calls a claim a *lease*, and to *cut* it is to move its deadline
//!   back.
//! - The time at which a queue's rate limit allows the next claim, which is in its [`Gate`].
//! - The start time that a job of a fair queue has got with its [round](crate::queues::settings).
//! - The next time of a schedule.

use esker_coord_api::{CLOCK_TOLERANCE, Gate, Name, channels, rewind_schedule};
use rusqlite::{Connection, params};

use crate::{
    Error, Savepoint,
    queues::{jobs::find_queue, settings, state::claimable},
};

// The condition for claims that were made more than the tolerance `?3` after the present time `?2`.
macro_rules! future_claims {
    () => {
        "queue_id = ?1 AND claim_expires_at IS NOT NULL AND claimed_at > ?2 + ?3"
    };
}
const HAS_FUTURE_CLAIMS: &str = concat!(
    "SELECT EXISTS (SELECT 1 FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE ",
    future_claims!(),
    ")"
);
const CUT_CLAIMS: &str = concat!(
    "UPDATE esker_jobs INDEXED BY esker_jobs_claimed \
     SET claimed_at = ?2, claim_expires_at = min(claim_expires_at, ?2 + visibility_timeout_s) WHERE ",
    future_claims!()
);
/// Sets a job's future start time to the present time `?2`, if the job got that start time with its round.
///
/// `token IS NULL` excludes the jobs that still carry a claim. A job with a round has `turn > 0`. Its start time is
/// known to come from that round in two cases:
///
/// - The job has never run: it has no attempts and has never slept (`sleeps_on IS NULL`).
/// - The job has a tenant. Any other move of such a job's start time resets `turn` to 0.
///
/// Any other job may have got its start time from a retry or a sleep, and must keep it.
const REWIND_ROUNDS: &str = concat!(
    "UPDATE esker_jobs SET run_at = ?2 WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND run_at > ?2 AND turn > 0 AND token IS NULL \
     AND (attempts = 0 AND sleeps_on IS NULL OR options ->> 'tenant' IS NOT NULL)"
);
const SCHEDULES: &str = "SELECT id, spec, next_at FROM esker_schedules";
const MOVE_SCHEDULE: &str = "UPDATE esker_schedules SET next_at = ?2 WHERE id = ?1";

/// Returns whether the queue has claims that are dated in the future, which [`shorten_future_claims`] would shorten.
/// This needs no write lock.
pub(crate) fn has_future_leases(conn: &Connection, queue: &Name, now: i64) -> Result<bool, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(false);
    };
    Ok(conn.query_row(HAS_FUTURE_CLAIMS, [id, now, CLOCK_TOLERANCE], |row| row.get(0))?)
}

/// Shortens the claims that were made in the future, as if they had been made now.
pub(crate) fn shorten_future_claims(tx: &mut Savepoint<'_>, queue: &Name, now: i64) -> Result<(), Error> {
    let conn = tx.connection();
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(());
    };
    conn.execute(CUT_CLAIMS, [id, now, CLOCK_TOLERANCE])?;
    // Waiting workers must look at the queue again, because its claims expire earlier.
    tx.wake(&channels::queue(queue));
    Ok(())
}

/// Resets a queue's rate limit, and moves back the start times that its jobs got with their rounds. The caller has
/// already found that the queue's last claim is dated in the future.
pub(crate) fn rewind_gate(conn: &Connection, queue: i64, gate: &mut Gate, now: i64) -> rusqlite::Result<()> {
    // The rate limit allows the next claim in the Unix second `slot_second`, and `slot_part` is the first unused place
    // within that second. Zero for both allows a claim at once.
    gate.slot_second = 0;
    gate.slot_part = 0;
    conn.execute(REWIND_ROUNDS, [queue, now])?;
    settings::store(conn, queue, gate)
}

/// Moves each schedule back to its first due time after `now`, if its stored next time is more than a day later than
/// that. It skips a schedule whose rule (`spec`) it cannot parse.
pub(crate) fn rewind_schedules(conn: &Connection, now: i64) -> Result<(), Error> {
    let schedules: Vec<(i64, String, i64)> = conn
        .prepare(SCHEDULES)?
        .query_map([], |row| row.try_into())?
        .collect::<Result<_, _>>()?;

    for (id, spec, next) in schedules {
        if let Some(next) = spec
            .parse()
            .ok()
            .and_then(|spec| rewind_schedule(&spec, next, now))
        {
            conn.execute(MOVE_SCHEDULE, params![id, next])?;
        }
    }
    Ok(())
}
