//! Handles the expired claims and the expired jobs that a claim meets (CQ-08).

use std::{cmp::Reverse, collections::BinaryHeap};

use esker_coord_api::{
    ClaimRequest, Crash, DeathCheck, Job, JobState, MAX_EXPIRED_PER_CLAIM, Name, is_spared,
};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    dying::move_if_dead,
    jobs::{live_jobs_without_payload, read_crash, read_live},
    settings,
    state::{State, state, unclaimed},
};
use crate::Error;

/// Expired claims of one state: `processing` or `final_attempt`.
pub(crate) const EXPIRED_CLAIMS: &str = live_jobs_without_payload!(
    "INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ?2 AND claim_expires_at < ?3 \
     ORDER BY claim_expires_at LIMIT ?4"
);
/// The earliest deadline between `?2` and now (`?3`), both exclusive, among the jobs that can be claimed again.
pub(crate) const NEXT_EXPIRY: &str = concat!(
    "SELECT claim_expires_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(Processing),
    " AND claim_expires_at > ?2 AND claim_expires_at < ?3 ORDER BY claim_expires_at LIMIT 1"
);
/// The unexpired jobs whose claims have the deadline `?2`, in the order in which they would be claimed.
pub(crate) const EXPIRED_IN_SECOND: &str = concat!(
    "SELECT priority, run_at, id FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(Processing),
    " AND claim_expires_at = ?2 AND (expires_at IS NULL OR expires_at > ?3) ORDER BY priority DESC, run_at, id"
);
/// Expired jobs without a current claim.
pub(crate) const EXPIRED_JOBS: &str = live_jobs_without_payload!(
    "INDEXED BY esker_jobs_expiring WHERE queue_id = ?1 AND ",
    unclaimed!(),
    " AND expires_at <= ?2 AND (claim_expires_at IS NULL OR claim_expires_at < ?2) LIMIT ?3"
);
/// Makes a job with an expired claim claimable. It was due before its claim, so it stays due even if the clock was
/// set back since. A job that was claimed ahead may not have started, and gets its attempt back (CQ-40).
pub(crate) const MARK_CLAIM_EXPIRED: &str = concat!(
    "UPDATE esker_jobs SET state = ",
    state!(ExpiredClaim),
    ", run_at = min(run_at, ?2), attempts = max(attempts - (crash IS 'ahead'), 0), crash = nullif(crash, 'ahead') \
     WHERE id = ?1"
);
/// Gives a job its last attempt back, and makes it a suspect. This *spares* a job whose last attempt has expired while
/// it ran beside other jobs (CJ-47).
const SPARE: &str = "UPDATE esker_jobs SET attempts = max_attempts - 1, crash = 'worker' WHERE id = ?1";

/// Handles expired claims and expired jobs, and returns the jobs that have died. A job with an expired claim becomes
/// claimable, unless it has no attempt left or has expired. It keeps the columns of that claim until it is claimed
/// again.
///
/// One call handles a bounded number of jobs. These include the jobs that the request would claim first.
pub(super) fn expire(
    conn: &Connection,
    queue: i64,
    request: &ClaimRequest,
    now: i64,
) -> Result<Vec<Job>, Error> {
    let name = &request.queue;
    let mut dead = Vec::new();
    let mut mark = conn.prepare_cached(MARK_CLAIM_EXPIRED)?;
    for state in [State::Processing, State::FinalAttempt] {
        let expired = select(
            conn,
            EXPIRED_CLAIMS,
            params![queue, state.text(), now, expired_limit()],
            name,
        )?;
        let may_be_more = expired.len() == MAX_EXPIRED_PER_CLAIM;
        for (job, crash) in expired {
            // Spare a job only if both the worker and the queue let suspects run alone.
            if request.admission.isolates()
                && is_spared(&job, crash, now)
                && settings::gate(conn, queue)?.settings.isolate
            {
                conn.prepare_cached(SPARE)?.execute([job.id])?;
            } else if let Some(error) = move_if_dead(conn, queue, &job, now, DeathCheck::AtClaim)? {
                dead.push(as_dead(job, error, now));
                continue;
            }
            mark.execute([job.id, now])?;
        }

        // The batch was chosen by deadline, so it may have missed the jobs that must be claimed first.
        if may_be_more && state == State::Processing {
            for ClaimOrder { id, .. } in first_expired(conn, queue, request.count, now)? {
                mark.execute([id, now])?;
            }
        }
    }

    for (job, _) in select(conn, EXPIRED_JOBS, params![queue, now, expired_limit()], name)? {
        if let Some(error) = move_if_dead(conn, queue, &job, now, DeathCheck::AtClaim)? {
            dead.push(as_dead(job, error, now));
        }
    }
    Ok(dead)
}

/// Returns a job as the table of dead jobs has it.
fn as_dead(job: Job, error: String, now: i64) -> Job {
    Job {
        state: JobState::Dead,
        last_error: Some(error),
        died_at: Some(now),
        worker: None,
        claimed_at: None,
        claim_expires_at: None,
        trace_context: None,
        ..job
    }
}

/// The least is claimed first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClaimOrder {
    priority: Reverse<i64>,
    run_at: i64,
    id: i64,
}

/// Among the jobs with an expired claim, returns the `n` that would be claimed first. Each distinct deadline costs one
/// index search, however many jobs share it.
fn first_expired(
    conn: &Connection,
    queue: i64,
    n: usize,
    now: i64,
) -> rusqlite::Result<BinaryHeap<ClaimOrder>> {
    // The top of the heap is the job that would be claimed last, which a better one evicts.
    let mut first: BinaryHeap<ClaimOrder> = BinaryHeap::new();
    let mut next = conn.prepare_cached(NEXT_EXPIRY)?;
    let mut in_second = conn.prepare_cached(EXPIRED_IN_SECOND)?;

    let mut second = i64::MIN;
    while let Some(expiry) = next
        .query_one([queue, second, now], |row| row.get(0))
        .optional()?
    {
        second = expiry;
        let mut rows = in_second.query([queue, second, now])?;
        while let Some(row) = rows.next()? {
            let position = ClaimOrder {
                priority: Reverse(row.get(0)?),
                run_at: row.get(1)?,
                id: row.get(2)?,
            };
            if first.len() >= n {
                // The rows are sorted, so if this job is no better than the worst one kept, neither are the rest.
                if first.peek().is_none_or(|last| *last < position) {
                    break;
                }
                first.pop();
            }
            first.push(position);
        }
    }
    Ok(first)
}

/// Reads live jobs, each with its stored crash.
fn select(
    conn: &Connection,
    sql: &str,
    params: impl rusqlite::Params,
    queue: &Name,
) -> rusqlite::Result<Vec<(Job, Option<Crash>)>> {
    let mut statement = conn.prepare_cached(sql)?;
    let jobs = statement.query_map(params, |row| Ok((read_live(row, queue)?, read_crash(row)?)))?;
    jobs.collect()
}

fn expired_limit() -> i64 {
    i64::try_from(MAX_EXPIRED_PER_CLAIM).unwrap_or(i64::MAX)
}
