//! What an operator does about a job that is stuck (CI-05).

use esker_coord_api::{Name, channels};

use crate::{
    Error, Savepoint,
    queues::{
        jobs::find_queue,
        keys::{rejoin_tenant, settle_job},
    },
};

/// Makes an unclaimed job due now, if its start time is later.
const MOVE_UP: &str =
    "UPDATE esker_jobs SET run_at = ?3 WHERE id = ?1 AND queue_id = ?2 AND token IS NULL AND run_at > ?3";
/// Updates the copy of the start time by which jobs with the same serial key or tenant are ordered.
const MOVE_KEYS: &str = "UPDATE esker_job_keys SET run_at = min(run_at, ?2) WHERE job_id = ?1";
/// Ends the timers on which the job sleeps. `sleeps_on` has one step name in each line, and `char(10)` is a line
/// feed.
const END_SLEEPS: &str = "UPDATE esker_job_steps SET deadline = min(deadline, ?2) WHERE job_id = ?1 AND timer = 'sleep' \
     AND (SELECT instr(char(10) || sleeps_on || char(10), char(10) || name || char(10)) FROM esker_jobs WHERE id = ?1)";

/// Makes a scheduled or sleeping job due now. Returns `false` if the queue has no such job.
pub(crate) fn run_now(tx: &mut Savepoint<'_>, queue: &Name, id: i64, now: i64) -> Result<bool, Error> {
    let conn = tx.connection();
    if conn.execute(MOVE_UP, (id, find_queue(conn, queue)?, now))? == 0 {
        return Ok(false);
    }

    conn.execute(MOVE_KEYS, [id, now])?;
    conn.execute(END_SLEEPS, [id, now])?;
    // With its earlier start, the job may come before others with its serial key or tenant, so decide anew which may
    // run.
    settle_job(conn, id)?;
    rejoin_tenant(conn, id)?;

    tx.wake(&channels::queue(queue));
    Ok(true)
}
