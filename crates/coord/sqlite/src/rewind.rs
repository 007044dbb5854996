//! Cuts the claims, rates and schedules that lie in the future because the clock was set back (CX-14).

use esker_coord_api::{
    Name, channels,
    internal::{CLOCK_TOLERANCE, cut_rate, rewind_schedule},
};
use rusqlite::{Connection, params};

use crate::{Error, Savepoint, jobs::find_queue, settings};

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
const SCHEDULES: &str = "SELECT id, spec, next_at FROM esker_schedules";
const MOVE_SCHEDULE: &str = "UPDATE esker_schedules SET next_at = ?2 WHERE id = ?1";

/// True if [`cut_leases`] has work. This needs no write lock.
pub(crate) fn has_future_leases(conn: &Connection, queue: &Name, now: i64) -> Result<bool, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(false);
    };
    let has_claims = conn.query_row(HAS_FUTURE_CLAIMS, [id, now, CLOCK_TOLERANCE], |row| row.get(0))?;
    Ok(has_claims || cut_rate(settings::gate(conn, id)?, now).is_some())
}

pub(crate) fn cut_leases(tx: &mut Savepoint<'_>, queue: &Name, now: i64) -> Result<(), Error> {
    let conn = tx.connection();
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(());
    };
    conn.execute(CUT_CLAIMS, [id, now, CLOCK_TOLERANCE])?;
    if let Some(gate) = cut_rate(settings::gate(conn, id)?, now) {
        settings::store(conn, id, &gate)?;
    }
    tx.wake(&channels::queue(queue));
    Ok(())
}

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
