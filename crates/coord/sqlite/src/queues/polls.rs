//! Finds out whether a claim would succeed, and otherwise when (CQ-07, CQ-08).
//!
//! All of this only reads, so an idle worker never takes the write lock.

use esker_coord_api::{Name, NextTime, QueuePoll, is_ahead};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    claims::{first_priority, next_priority},
    jobs::{self, find_queue},
    places, settings,
    state::{claimable, state, unclaimed},
};
use crate::Error;

/// The condition for jobs with a serial key or a tenant.
macro_rules! needs_place {
    () => {
        "EXISTS (SELECT 1 FROM esker_job_keys WHERE job_id = esker_jobs.id AND ifnull(serial_key, tenant) IS NOT NULL)"
    };
}

/// The time at which the first job of the priority `?2` is ready. Jobs that have expired by then are skipped, except
/// those that need a place: the death of such a job frees its place for the next one (CJ-12).
pub(crate) const FIRST_READY: &str = concat!(
    "SELECT max(run_at, ifnull(claim_expires_at + 1, run_at)) FROM esker_jobs INDEXED BY esker_jobs_claimable \
     WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND (expires_at IS NULL OR expires_at > max(run_at, ?3) OR ",
    needs_place!(),
    ") \
     ORDER BY run_at LIMIT 1"
);
/// The first deadline after which a job can be claimed again. It skips expiring jobs as `FIRST_READY` does.
pub(crate) const FIRST_DEADLINE: &str = concat!(
    "SELECT claim_expires_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(Processing),
    " AND claim_expires_at IS NOT NULL AND (expires_at IS NULL OR expires_at > max(claim_expires_at + 1, ?2) \
     OR ",
    needs_place!(),
    ") ORDER BY claim_expires_at LIMIT 1"
);
/// The first deadline of a `final_attempt` that holds a place. That job then dies, so the next one can be claimed.
pub(crate) const FIRST_FINAL_DEADLINE_WITH_PLACE: &str = concat!(
    "SELECT claim_expires_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(FinalAttempt),
    " AND claim_expires_at IS NOT NULL AND ",
    needs_place!(),
    " ORDER BY claim_expires_at LIMIT 1"
);
/// True if the queue has expired jobs or claims that [`expire`](super::expired::expire) has not handled.
pub(crate) const HAS_EXPIRED: &str = concat!(
    "SELECT EXISTS (SELECT 1 FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(Processing),
    " AND claim_expires_at < ?2) \
     OR EXISTS (SELECT 1 FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(FinalAttempt),
    " AND claim_expires_at < ?2) \
     OR EXISTS (SELECT 1 FROM esker_jobs INDEXED BY esker_jobs_expiring WHERE queue_id = ?1 AND ",
    unclaimed!(),
    " AND expires_at <= ?2)"
);

/// The first deadline of any `final_attempt`.
const FIRST_FINAL_DEADLINE: &str = concat!(
    "SELECT claim_expires_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(FinalAttempt),
    " AND claim_expires_at IS NOT NULL ORDER BY claim_expires_at LIMIT 1"
);
/// The first expiry of a job in each state but `final_attempt`, and the deadline of that job's claim. `column1` is
/// SQLite's name for the column of `VALUES`.
const FIRST_EXPIRIES: &str = concat!(
    "SELECT expires_at, claim_expires_at FROM (VALUES (",
    state!(Pending),
    "), (",
    state!(Processing),
    "), (",
    state!(ExpiredClaim),
    "), (",
    state!(Waiting),
    ")) CROSS JOIN esker_jobs ON id = \
     (SELECT id FROM esker_jobs INDEXED BY esker_jobs_expiring WHERE queue_id = ?1 AND state = column1 AND expires_at IS NOT NULL \
      ORDER BY expires_at LIMIT 1)"
);

/// Returns `true` if a claim would change anything. This needs no write lock.
pub(crate) fn has_work(conn: &Connection, queue: &Name, now: i64) -> Result<bool, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(false);
    };
    Ok(urgency(conn, id, now)?.is_some())
}

/// The highest priority among the jobs that a claim would get now, or `None` if a claim would change nothing.
///
/// Work other than claiming, such as handling expired claims or correcting the gate, counts as `i64::MAX`.
fn urgency(conn: &Connection, queue: i64, now: i64) -> rusqlite::Result<Option<i64>> {
    if conn
        .prepare_cached(HAS_EXPIRED)?
        .query_one([queue, now], |row| row.get(0))?
    {
        return Ok(Some(i64::MAX));
    }

    let FirstReady { at: ready, priority } = first_ready(conn, queue, now)?;
    let is_allowed = allowed_from(conn, queue, ready, now)?.is_some_and(|at| at <= now);
    Ok(is_allowed.then(|| priority.unwrap_or(i64::MAX)))
}

/// Tells a dispatcher how urgent a queue is, or when to poll it again (CQ-20).
pub(crate) fn poll(conn: &Connection, queue: &Name, now: i64) -> Result<QueuePoll, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(QueuePoll::Idle(None));
    };
    if let Some(priority) = urgency(conn, id, now)? {
        return Ok(QueuePoll::Ready { priority, now });
    }

    let waiting: Option<i64> = conn
        .prepare_cached(places::FIRST_WAITING)?
        .query_one([id], |row| row.get(0))
        .optional()?;
    let behind_tenant = match waiting {
        Some(run_at) => allowed_from(conn, id, Some(run_at.max(now)), now)?,
        None => None,
    };
    let time = |at| NextTime::new(at, now);
    Ok(
        QueuePoll::new(next_work(conn, queue, now)?.map(time), None)
            .or_behind_tenant(behind_tenant.map(time)),
    )
}

/// The time at which a claim will next find a job (CQ-07).
pub(crate) fn next_ready(conn: &Connection, queue: &Name, now: i64) -> Result<Option<i64>, Error> {
    find_queue(conn, queue)?.map_or(Ok(None), |id| next_claim(conn, id, now))
}

/// The earliest time at which a job is ready or a claim expires, delayed as the queue's limits require.
fn next_claim(conn: &Connection, id: i64, now: i64) -> Result<Option<i64>, Error> {
    let deadline: Option<i64> = conn
        .prepare_cached(FIRST_DEADLINE)?
        .query_one([id, now], |row| row.get(0))
        .optional()?;
    let last_deadline: Option<i64> = if jobs::features_in_use(conn)?.keys {
        conn.prepare_cached(FIRST_FINAL_DEADLINE_WITH_PLACE)?
            .query_one([id], |row| row.get(0))
            .optional()?
    } else {
        None
    };

    let deadlines = deadline.into_iter().chain(last_deadline);
    let expired = deadlines.map(|deadline| deadline.saturating_add(1));
    let ready = first_ready(conn, id, now)?.at;
    Ok(allowed_from(conn, id, expired.chain(ready).min(), now)?)
}

/// Like [`next_ready`], but no later than the time at which a claim would mark a job as dead.
fn next_work(conn: &Connection, queue: &Name, now: i64) -> Result<Option<i64>, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(None);
    };

    let after = |deadline: Option<i64>| deadline.map(|deadline| deadline.saturating_add(1));
    let last = conn
        .prepare_cached(FIRST_FINAL_DEADLINE)?
        .query_one([id], |row| row.get(0))
        .optional()?;
    let mut expiries = conn.prepare_cached(FIRST_EXPIRIES)?;
    let expiries = expiries.query_map([id], |row| {
        // A claimed job dies only when both it and its claim have expired.
        Ok(row.get::<_, Option<i64>>(0)?.max(after(row.get(1)?)))
    })?;

    let mut times: Vec<Option<i64>> = expiries.collect::<Result<_, _>>()?;
    times.extend([after(last), next_claim(conn, id, now)?]);
    Ok(times.into_iter().flatten().min().map(|at| at.max(now)))
}

/// The time from which the queue's settings allow the claim of a job that is ready at `ready`. Returns `None` if there
/// is no such job, or if the queue is paused.
fn allowed_from(
    conn: &Connection,
    queue: i64,
    ready: Option<i64>,
    now: i64,
) -> rusqlite::Result<Option<i64>> {
    let gate = settings::gate(conn, queue)?;
    if is_ahead(&gate, now) {
        // The clock was set back, and a claim must run to correct the gate.
        return Ok(Some(now));
    }

    let Some(ready) = ready else { return Ok(None) };
    let claims = settings::valid_claims(conn, queue, &gate, now)?;
    Ok(gate.allows_from(ready.max(now), claims.count, claims.first_deadline))
}

struct FirstReady {
    /// The earliest time at which a job is ready.
    at: Option<i64>,
    /// The highest priority that has a job ready now.
    priority: Option<i64>,
}

/// Goes down the priorities, and stops at the first that has a job ready by `now`.
fn first_ready(conn: &Connection, queue: i64, now: i64) -> rusqlite::Result<FirstReady> {
    let mut first = None;
    let mut next = first_priority(conn, queue)?;
    while let Some(priority) = next {
        let ready: Option<i64> = conn
            .prepare_cached(FIRST_READY)?
            .query_one(params![queue, priority, now], |row| row.get(0))
            .optional()?;
        first = first.into_iter().chain(ready).min();
        if first.is_some_and(|at| at <= now) {
            break;
        }
        next = next_priority(conn, queue, priority)?;
    }
    Ok(FirstReady {
        at: first,
        priority: next,
    })
}
