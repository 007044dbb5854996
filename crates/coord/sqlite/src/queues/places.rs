//! The places of tenants that other queues leave unused (CQ-28). `tenants.sql` gives out the places otherwise.

use esker_coord_api::{MAX_UNUSED_PLACES, Name};
use rusqlite::{Connection, OptionalExtension, params};

use super::jobs::find_queue;
use crate::Error;

/// The earliest start among the jobs of the queue `?1` that wait for their tenants.
pub(crate) const FIRST_WAITING: &str = "SELECT run_at FROM esker_job_keys INDEXED BY esker_job_keys_waiting \
     WHERE queue_id = ?1 AND waits = 0 AND tenant_waits = 1 ORDER BY run_at LIMIT 1";

/// Selects the earliest waiting job of the first tenant and limit that a condition admits in the queue `?1`.
macro_rules! first_of_line {
    ($condition:literal) => {
        concat!(
            "SELECT tenant, tenant_limit, run_at, key_space FROM esker_job_keys INDEXED BY esker_job_keys_behind_tenant \
             WHERE queue_id = ?1 AND tenant_waits = 1 AND ",
            $condition,
            " ORDER BY tenant, tenant_limit, run_at LIMIT 1"
        )
    };
}
/// These find the line after that of the tenant `?2` with the limit `?3`.
const NEXT_LINE: &str = concat!(
    "SELECT * FROM (",
    first_of_line!("tenant = ?2 AND tenant_limit > ?3"),
    ") UNION ALL SELECT * FROM (",
    first_of_line!("tenant > ?2"),
    ") LIMIT 1"
);
/// The unclaimed jobs outside the queue `?1` that have places of the tenant `?2` with the limit `?3`.
pub(crate) const UNCLAIMED_HOLDERS: &str = "SELECT job_id FROM esker_job_keys k INDEXED BY esker_job_keys_tenant CROSS JOIN esker_jobs ON id = job_id \
     WHERE tenant = ?2 AND key_space = ?4 AND tenant_limit = ?3 AND tenant_waits = 0 AND k.queue_id <> ?1 AND token IS NULL";
/// The first job of the queue `?1` that is due at the time `?3`, and waits for the place of the unclaimed job `?2`.
pub(crate) const TAKER: &str = "SELECT t.job_id FROM esker_job_keys h CROSS JOIN esker_jobs ON id = h.job_id \
     CROSS JOIN esker_job_keys t INDEXED BY esker_job_keys_behind_tenant \
     WHERE h.job_id = ?2 AND h.tenant_waits = 0 AND h.queue_id <> ?1 AND token IS NULL AND t.queue_id = ?1 AND t.tenant_waits = 1 \
     AND t.tenant = h.tenant AND t.tenant_limit = h.tenant_limit AND t.key_space = h.key_space AND t.run_at <= ?3 \
     ORDER BY t.run_at, t.job_id LIMIT 1";
/// Gives the job `?1` a place if `?2` is true, and otherwise takes it. With a turn, a job keeps its place until its claim ends.
const SET_PLACE: [&str; 2] = [
    "UPDATE esker_jobs SET turn = iif(?2, 1, -(turn <> 0)) WHERE id = ?1",
    "UPDATE esker_job_keys SET has_turn = ?2, tenant_waits = NOT ?2 WHERE job_id = ?1",
];
/// Gives the remaining places of the tenant of the job `?1` to its earliest jobs.
const SETTLE: &str = "INSERT INTO esker_settle_tenant SELECT key_space, tenant, tenant_limit FROM esker_job_keys WHERE job_id = ?1";

/// Returns the unclaimed jobs of other queues whose places due jobs of this queue wait for.
pub(crate) fn unused(conn: &Connection, queue: &Name, now: i64) -> Result<Vec<i64>, Error> {
    let queue = find_queue(conn, queue)?;
    let mut next_line = conn.prepare_cached(NEXT_LINE)?;
    let mut holders = conn.prepare_cached(UNCLAIMED_HOLDERS)?;

    let mut unused = Vec::new();
    let mut last_tenant = String::new();
    let mut last_limit = 0;
    while unused.len() < MAX_UNUSED_PLACES
        && let Some((tenant, limit, run_at, key_space)) = next_line
            .query_one(params![queue, last_tenant, last_limit], |row| {
                <(String, i64, i64, i64)>::try_from(row)
            })
            .optional()?
    {
        if run_at <= now {
            let found = holders.query_map(params![queue, tenant, limit, key_space], |row| row.get(0))?;
            for holder in found.take(MAX_UNUSED_PLACES - unused.len()) {
                unused.push(holder?);
            }
        }
        last_tenant = tenant;
        last_limit = limit;
    }
    Ok(unused)
}

/// Gives the places of these jobs to due jobs of the queue, and returns whether it moved any.
pub(crate) fn take(conn: &Connection, queue: &Name, holders: &[i64], now: i64) -> Result<bool, Error> {
    let queue = find_queue(conn, queue)?;
    let mut find = conn.prepare_cached(TAKER)?;
    let mut takers = Vec::new();
    for holder in holders {
        let taker: Option<i64> = find
            .query_one(params![queue, holder, now], |row| row.get(0))
            .optional()?;
        let Some(taker) = taker else { continue };
        for statement in SET_PLACE {
            let mut set_place = conn.prepare_cached(statement)?;
            set_place.execute(params![holder, false])?;
            set_place.execute(params![taker, true])?;
        }
        takers.push(taker);
    }
    for taker in &takers {
        conn.prepare_cached(SETTLE)?.execute([taker])?;
    }
    Ok(!takers.is_empty())
}
