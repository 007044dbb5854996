//! Claims jobs (CQ-02, CQ-08).
//!
//! [`claim`] runs inside one write, and SQLite has one writer at a time, so no two workers get the same job. It first
//! handles expired claims and jobs (`expired.rs`). Then it asks the queue's [gate](super::settings) how many jobs may
//! start, reads that many due jobs, and marks them with the request's token and a deadline. `polls.rs` finds out
//! without the write lock whether a claim would succeed.
//!
//! The column `crash` stores the extent of an earlier crash. With `worker`, a last attempt is a suspect. With `ahead`,
//! the job was claimed ahead of a free place, and may not have started (CQ-40).

use esker_coord_api::{
    Budget, ClaimReply, ClaimRequest, Claimed, Crash, Job, JobState, LocalName, Name, is_ahead,
};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    expired::expire,
    jobs::{self, find_queue, live_jobs, payload_bytes, read_crash, read_live},
    settings,
    state::{State, claimable},
};
use crate::{Error, admin::rewind};

/// The valid claims of one state that have this token and worker. All jobs of one claim request share a token.
pub(crate) const CLAIMS_OF_CALL: &str = "SELECT id, crash FROM esker_jobs INDEXED BY esker_jobs_claimed \
     WHERE queue_id = ?1 AND state = ?2 AND claim_expires_at >= ?3 AND token = ?4 AND worker = ?5";
/// Notes that a claimed job runs alone, so that it is not spared.
const MARK_ALONE: &str = "UPDATE esker_jobs SET crash = 'worker' WHERE id = ?1";
/// The highest priority among the claimable jobs.
pub(crate) const FIRST_PRIORITY: &str = concat!(
    "SELECT priority FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " ORDER BY priority DESC LIMIT 1"
);
/// The highest priority below `?2` among the claimable jobs.
pub(crate) const NEXT_PRIORITY: &str = concat!(
    "SELECT priority FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority < ?2 ORDER BY priority DESC LIMIT 1"
);
/// The jobs of the priority `?2` that are due now (`?3`). If the clock was set back, an expired claim may be valid
/// again, and its job is left out. The column `turn` breaks ties in a fair queue (CQ-14).
pub(crate) const DUE: &str = live_jobs!(
    "INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND run_at <= ?3 AND (expires_at IS NULL OR expires_at > ?3) \
     AND (claim_expires_at IS NULL OR claim_expires_at < ?3) ORDER BY run_at, turn, id"
);
/// Marks a job as claimed. `?8` is true if it is claimed ahead.
pub(crate) const CLAIM: &str = "UPDATE esker_jobs SET state = ?2, attempts = ?3, claim_expires_at = ?4, \
     claimed_at = ?5, token = ?6, worker = ?7, crash = iif(?8, 'ahead', nullif(crash, 'ahead')) WHERE id = ?1";
/// Frees a job's unique key, which has kept duplicates from being enqueued. `former_key` remembers it in case the
/// worker gives the job back.
const FREE_KEY: &str = "UPDATE esker_job_keys SET former_key = unique_key, unique_key = NULL \
     WHERE job_id = ?1 AND unique_key IS NOT NULL AND NOT key_until_done";

/// Claims up to `request.count` due jobs for `worker`. The reply also has the jobs that were found dead on the way.
pub(crate) fn claim(
    conn: &Connection,
    request: &ClaimRequest,
    worker: &LocalName,
    token: i64,
    now: i64,
) -> Result<ClaimReply, Error> {
    let queue = &request.queue;
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(ClaimReply::default());
    };
    let dead = expire(conn, id, request, now)?;

    let mut gate = settings::gate(conn, id)?;
    // The clock was set back since the last claim.
    if is_ahead(&gate, now) {
        rewind::rewind_gate(conn, id, &mut gate, now)?;
    }
    let valid_claims = settings::valid_claims(conn, id, &gate, now)?.count;
    let allowed_count = gate.room(request.count_with_ahead(&gate), valid_claims, now);
    // In a fair queue, the jobs that have just gained a place go behind those that were ready before.
    if allowed_count > 0 && gate.settings.fair {
        settings::assign_round(conn, id, &gate, now)?;
    }

    let (mut claimed, crashes) = due(conn, id, queue, allowed_count, now)?;
    claimed.truncate(request.limit_for_ready(claimed.iter()));
    // The request may end the claim early at a suspect, or at a last attempt that the worker does not want.
    let (count, risky) = request.select(claimed.iter().zip(crashes), gate.settings.isolate);
    claimed.truncate(count);

    // Record the claim for the rate limit and the fair order.
    if !claimed.is_empty() && gate.counts_claims() {
        gate.spend(claimed.len(), now);
        settings::store(conn, id, &gate)?;
    }

    // A unique key deduplicates only until its job starts, unless the job keeps it until it is done.
    // The statement is skipped in a database whose jobs use no keys.
    if !claimed.is_empty() && jobs::features_in_use(conn)?.keys {
        let mut free = conn.prepare_cached(FREE_KEY)?;
        for job in &claimed {
            free.execute([job.id])?;
        }
    }

    let mut mark = conn.prepare_cached(CLAIM)?;
    for (position, job) in claimed.iter_mut().enumerate() {
        job.state = JobState::Processing;
        job.attempts += 1;
        job.worker = Some(worker.clone());
        job.claimed_at = Some(now);
        let deadline = now.saturating_add(job.options.visibility_timeout_s);
        job.claim_expires_at = Some(deadline);
        mark.execute(params![
            job.id,
            jobs::claimed_state(job).text(),
            job.attempts,
            deadline,
            now,
            token,
            worker.as_str(),
            position >= request.count
        ])?;
    }

    let reply = ClaimReply {
        jobs: claimed.into_iter().map(|job| Claimed { job, token }).collect(),
        risky,
        dead,
    };
    if let Some(suspect) = reply.claimed_suspect() {
        conn.prepare_cached(MARK_ALONE)?.execute([suspect])?;
    }
    Ok(reply)
}

/// The first `n` jobs that are due, or fewer if they are large, and the stored crash of each.
///
/// The index has the due jobs of a priority before the others, so this reads only jobs that it returns. Each
/// further priority costs one index search.
fn due(
    conn: &Connection,
    queue: i64,
    name: &Name,
    n: usize,
    now: i64,
) -> Result<(Vec<Job>, Vec<Option<Crash>>), Error> {
    let mut crashes = Vec::new();
    let mut found = Vec::new();
    let mut budget = Budget::new(n);
    let mut due = conn.prepare_cached(DUE)?;

    let mut next = first_priority(conn, queue)?;
    while let Some(priority) = next {
        let jobs = due.query_map([queue, priority, now], |row| {
            crashes.push(read_crash(row)?);
            read_live(row, name)
        })?;
        for job in budget.take(jobs, payload_bytes) {
            found.push(job?);
        }
        if !budget.is_left() {
            break;
        }
        next = next_priority(conn, queue, priority)?;
    }
    Ok((found, crashes))
}

/// The highest priority among the queue's claimable jobs.
pub(crate) fn first_priority(conn: &Connection, queue: i64) -> rusqlite::Result<Option<i64>> {
    conn.prepare_cached(FIRST_PRIORITY)?
        .query_one([queue], |row| row.get(0))
        .optional()
}

/// The next lower priority among the queue's claimable jobs.
pub(crate) fn next_priority(conn: &Connection, queue: i64, below: i64) -> rusqlite::Result<Option<i64>> {
    conn.prepare_cached(NEXT_PRIORITY)?
        .query_one([queue, below], |row| row.get(0))
        .optional()
}

/// Returns the ids of the jobs that `worker` has claimed under `token` and still holds, each with its stored crash
/// (CQ-03).
pub(crate) fn find(
    conn: &Connection,
    queue: &Name,
    worker: &LocalName,
    token: i64,
    now: i64,
) -> Result<Vec<(i64, Option<Crash>)>, Error> {
    let Some(queue_id) = find_queue(conn, queue)? else {
        return Ok(Vec::new());
    };

    let mut statement = conn.prepare_cached(CLAIMS_OF_CALL)?;
    let mut found = Vec::new();
    for state in [State::Processing, State::FinalAttempt] {
        let mut rows = statement.query(params![queue_id, state.text(), now, token, worker.as_str()])?;
        while let Some(row) = rows.next()? {
            let crash: Option<String> = row.get(1)?;
            found.push((row.get(0)?, crash.as_deref().and_then(Crash::named)));
        }
    }
    Ok(found)
}
