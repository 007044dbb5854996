//! Moves back the stored times that lie in the future because the clock was set back (CX-14).
//!
//! These times would otherwise block jobs until the clock has caught up:
//!
//! - The deadline of a *claim*, or lease, which is a worker's hold on a job.
//! - The time at which a queue's rate limit allows the next claim. It is kept with the queue's settings, in its `Gate`.
//! - The start time (`run_at`) of a job in a fair queue. Such a queue hands out jobs in numbered *rounds*, and sets the
//!   start time to the moment at which the job gets its round.
//! - The next time of a schedule.

use esker_coord_api::{
    Gate, Name, channels,
    internal::{CLOCK_TOLERANCE, rewind_schedule},
};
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
/// Sets a future start time to the present time `?2`, if the job got that start time with its round.
///
/// Such a job has a round (`turn <> 0`) and no claim (`token IS NULL`). It must also be one of these:
///
/// - A job that has never run, so it has no attempts and has never slept (`sleeps_on IS NULL`).
/// - A job with a tenant (the customer that it belongs to), which loses its round whenever its start time moves.
///
/// Any other job may have got its start time from a retry or a sleep, and must keep it.
const REWIND_ROUNDS: &str = concat!(
    "UPDATE esker_jobs SET run_at = ?2 WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND run_at > ?2 AND turn <> 0 AND token IS NULL \
     AND (attempts = 0 AND sleeps_on IS NULL OR options ->> 'tenant' IS NOT NULL)"
);
const SCHEDULES: &str = "SELECT id, spec, next_at FROM esker_schedules";
const MOVE_SCHEDULE: &str = "UPDATE esker_schedules SET next_at = ?2 WHERE id = ?1";

/// True if [`cut_leases`] has work. This needs no write lock.
pub(crate) fn has_future_leases(conn: &Connection, queue: &Name, now: i64) -> Result<bool, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(false);
    };
    Ok(conn.query_row(HAS_FUTURE_CLAIMS, [id, now, CLOCK_TOLERANCE], |row| row.get(0))?)
}

/// Shortens the claims that were made in the future, as if they had been made now.
pub(crate) fn cut_leases(tx: &mut Savepoint<'_>, queue: &Name, now: i64) -> Result<(), Error> {
    let conn = tx.connection();
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(());
    };
    conn.execute(CUT_CLAIMS, [id, now, CLOCK_TOLERANCE])?;
    // Waiting workers must look at the queue again, because its claims expire earlier.
    tx.wake(&channels::queue(queue));
    Ok(())
}

/// Resets a queue's rate limit and the start times of its rounds, if its last claim is dated in the future.
pub(crate) fn rewind_gate(conn: &Connection, queue: i64, gate: &mut Gate, now: i64) -> rusqlite::Result<()> {
    // These two fields say when the rate limit allows the next claim. Zero allows it at once.
    gate.slot_second = 0;
    gate.slot_part = 0;
    conn.execute(REWIND_ROUNDS, [queue, now])?;
    settings::store(conn, queue, gate)
}

/// Moves back each schedule whose next time is too far ahead. It skips specifications that it cannot parse.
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
