//! Claiming jobs, and finding out when a claim will next succeed (CQ-02, CQ-08).
//!
//! To *claim* a job is to reserve it for one worker until a *deadline* (`claim_expires_at`). "A claim" is both that
//! operation and the resulting reservation. A *token* is the number that identifies one claim request.
//!
//! `claim` runs inside one write, and SQLite has one writer at a time, so no two workers get the same job. It first
//! handles expired claims and jobs. Then it asks the queue's *gate* (its settings, and the state of its rate and
//! concurrency limits) how many jobs may start, reads that many due jobs, and marks them with the token and a deadline.
//! The other entry points only read, so that an idle worker never takes the write lock.
//!
//! A job is *live* until it is done, cancelled or *dead* (permanently failed). A live job has one of these states:
//!
//! - `pending` or `expired_claim`: it can be claimed once its `run_at` has come. `claimable!` selects these two.
//! - `waiting`: jobs with the same serial key or tenant share a limited number of *slots*, and this job has none yet.
//!   `unclaimed!` selects this state and the two above.
//! - `processing`: it is claimed, and can be claimed again after the deadline.
//! - `final_attempt`: it is claimed, and dies if the deadline passes.
//!
//! Times are unix seconds. A claim is valid through the second of its deadline, hence the `+ 1` in several places. An
//! expired *claim* has passed its deadline. An expired *job* has passed its own `expires_at`, and can no longer be
//! claimed.
//!
//! An expired claim may mean that the job has crashed its worker. On its last attempt, such a job is a *suspect*, which
//! runs alone, so that another crash can be blamed on it. The column `crash` stores the extent of an earlier crash, and
//! the value `worker` also makes a last attempt a suspect. A job whose last attempt expired while it ran beside other
//! jobs is *spared*: it gets that attempt back (CJ-47).

use std::{cmp::Reverse, collections::BinaryHeap};

use esker_coord_api::{
    Budget, ClaimReply, ClaimRequest, Claimed, Crash, Job, JobState, LocalName, MAX_EXPIRED_PER_CLAIM, Name,
    NextTime, QueuePoll, is_ahead, is_spared,
};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    jobs::{self, find_queue, live_jobs, live_jobs_without_payload, payload_bytes, read_crash, read_live},
    places, settings,
    state::{State, claimable, state, unclaimed},
};
use crate::{Error, admin::rewind};

/// The condition for jobs with a serial key or a tenant.
macro_rules! needs_slot {
    () => {
        "EXISTS (SELECT 1 FROM esker_job_keys WHERE job_id = esker_jobs.id AND ifnull(serial_key, tenant) IS NOT NULL)"
    };
}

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
/// The valid claims of one state that have this token and worker. All jobs of one claim request share a token.
pub(crate) const CLAIMS_OF_CALL: &str = "SELECT id, crash FROM esker_jobs INDEXED BY esker_jobs_claimed \
     WHERE queue_id = ?1 AND state = ?2 AND claim_expires_at >= ?3 AND token = ?4 AND worker = ?5";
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
/// Gives a job its last attempt back, and makes it a suspect (CJ-47).
const SPARE: &str = "UPDATE esker_jobs SET attempts = max_attempts - 1, crash = 'worker' WHERE id = ?1";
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
/// again, and its job is left out. The column `turn` breaks ties in a *fair* queue, in which tenants and serial keys
/// take turns (CQ-14).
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

/// The time at which the first job of the priority `?2` is ready. Jobs that have expired by then are skipped, except
/// those that need a slot: the death of such a job frees its slot for the next one (CJ-12).
pub(crate) const FIRST_READY: &str = concat!(
    "SELECT max(run_at, ifnull(claim_expires_at + 1, run_at)) FROM esker_jobs INDEXED BY esker_jobs_claimable \
     WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND (expires_at IS NULL OR expires_at > max(run_at, ?3) OR ",
    needs_slot!(),
    ") \
     ORDER BY run_at LIMIT 1"
);
/// The first deadline after which a job can be claimed again. It skips expiring jobs as `FIRST_READY` does.
pub(crate) const FIRST_DEADLINE: &str = concat!(
    "SELECT claim_expires_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(Processing),
    " AND claim_expires_at IS NOT NULL AND (expires_at IS NULL OR expires_at > max(claim_expires_at + 1, ?2) \
     OR ",
    needs_slot!(),
    ") ORDER BY claim_expires_at LIMIT 1"
);
/// The first deadline of a `final_attempt` that holds a slot. That job then dies, so the next one can be claimed.
pub(crate) const FIRST_LAST_DEADLINE: &str = concat!(
    "SELECT claim_expires_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(FinalAttempt),
    " AND claim_expires_at IS NOT NULL AND ",
    needs_slot!(),
    " ORDER BY claim_expires_at LIMIT 1"
);
/// True if the queue has expired jobs or claims that [`expire`] has not handled.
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
const FIRST_FINAL: &str = concat!(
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
    // `held` is the number of valid claims, which count against the concurrency limit. Their first deadline is not
    // needed.
    let (held, _) = settings::held(conn, id, &gate, now)?;
    let has_limits = gate.counts_claims() || gate.settings.concurrency.is_some();
    let ahead = if has_limits { 0 } else { request.ahead };
    let allowed_count = gate.room(request.count.saturating_add(ahead), held, now);
    // In a fair queue, the jobs that have just gained a slot go behind those that were ready before.
    if allowed_count > 0 && gate.settings.fair {
        settings::assign_round(conn, id, &gate, now)?;
    }

    let (mut claimed, crashes) = due(conn, id, queue, allowed_count, now)?;
    let plain = claimed
        .iter()
        .take_while(|job| is_plain_first_attempt(job))
        .count();
    claimed.truncate(plain.max(request.count));
    // The request may end the claim early at a `risky` job: a suspect, or a last attempt that the worker does not want.
    // `isolate` is the queue's setting that lets suspects run alone.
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

/// Returns `true` if a claim that has this job may go on to claim ahead (CQ-40). An expired claim rules that out, so
/// a job that kills its worker gets only one attempt back.
fn is_plain_first_attempt(job: &Job) -> bool {
    let is_first_of_several =
        job.attempts == 0 && job.claim_expires_at.is_none() && job.options.max_attempts > 1;
    let has_key = job.tenant.is_some() || job.serial_key.is_some() || job.unique_key.is_some();
    is_first_of_several && !has_key && job.expires_at.is_none()
}

/// Handles expired claims and expired jobs, and returns the jobs that have died. A job with an expired claim becomes
/// claimable, unless it has no attempt left or has expired. It keeps the columns of that claim until it is claimed
/// again.
///
/// One call handles a bounded number of jobs. These include the jobs that the request would claim first.
fn expire(conn: &Connection, queue: i64, request: &ClaimRequest, now: i64) -> Result<Vec<Job>, Error> {
    let name = &request.queue;
    let mut dead = Vec::new();
    let mut mark = conn.prepare_cached(MARK_CLAIM_EXPIRED)?;
    for state in [State::Processing, State::FinalAttempt] {
        let expired = select(
            conn,
            EXPIRED_CLAIMS,
            params![queue, state.text(), now, most_expired()],
            name,
        )?;
        let may_be_more = expired.len() == MAX_EXPIRED_PER_CLAIM;
        for (job, crash) in expired {
            // Spare a job only if both the worker (`admission`) and the queue let suspects run alone. The `false` makes
            // `move_if_dead` keep an expired job whose claim is still valid.
            if request.admission.isolates()
                && is_spared(&job, crash, now)
                && settings::gate(conn, queue)?.settings.isolate
            {
                conn.prepare_cached(SPARE)?.execute([job.id])?;
            } else if let Some(error) = jobs::move_if_dead(conn, queue, &job, now, false)? {
                dead.push(as_dead(job, error, now));
                continue;
            }
            mark.execute([job.id, now])?;
        }

        // The batch was chosen by deadline, so it may have missed the jobs that must be claimed first.
        if may_be_more && state == State::Processing {
            for (_, _, id) in first_expired(conn, queue, request.count, now)? {
                mark.execute([id, now])?;
            }
        }
    }

    for (job, _) in select(conn, EXPIRED_JOBS, params![queue, now, most_expired()], name)? {
        if let Some(error) = jobs::move_if_dead(conn, queue, &job, now, false)? {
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

/// The position of a job in the order of claiming: its priority, `run_at` and id. The least is claimed first.
type ClaimOrder = (Reverse<i64>, i64, i64);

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
            let position = (Reverse(row.get(0)?), row.get(1)?, row.get(2)?);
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

    let (ready, priority) = first_ready(conn, queue, now)?;
    let is_allowed = allowed(conn, queue, ready, now)?.is_some_and(|at| at <= now);
    Ok(is_allowed.then(|| priority.unwrap_or(i64::MAX)))
}

/// Tells a dispatcher (a worker that serves several queues) how urgent a queue is, or when to poll it again (CQ-20).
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
        Some(run_at) => allowed(conn, id, Some(run_at.max(now)), now)?,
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
        conn.prepare_cached(FIRST_LAST_DEADLINE)?
            .query_one([id], |row| row.get(0))
            .optional()?
    } else {
        None
    };

    let deadlines = deadline.into_iter().chain(last_deadline);
    let expired = deadlines.map(|deadline| deadline.saturating_add(1));
    let (ready, _) = first_ready(conn, id, now)?;
    Ok(allowed(conn, id, expired.chain(ready).min(), now)?)
}

/// Like [`next_ready`], but no later than the time at which a claim would mark a job as dead.
fn next_work(conn: &Connection, queue: &Name, now: i64) -> Result<Option<i64>, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(None);
    };

    let after = |deadline: Option<i64>| deadline.map(|deadline| deadline.saturating_add(1));
    let last = conn
        .prepare_cached(FIRST_FINAL)?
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
fn allowed(conn: &Connection, queue: i64, ready: Option<i64>, now: i64) -> rusqlite::Result<Option<i64>> {
    let gate = settings::gate(conn, queue)?;
    if is_ahead(&gate, now) {
        // The clock was set back, and a claim must run to correct the gate.
        return Ok(Some(now));
    }

    let Some(ready) = ready else { return Ok(None) };
    let (held, deadline) = settings::held(conn, queue, &gate, now)?;
    Ok(gate.allows_from(ready.max(now), held, deadline))
}

/// Returns the earliest time at which a job is ready, and a priority. The search goes down the priorities, and stops at
/// the first that has a job ready by `now`. If none has, the returned priority is `None`.
fn first_ready(conn: &Connection, queue: i64, now: i64) -> rusqlite::Result<(Option<i64>, Option<i64>)> {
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
    Ok((first, next))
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

/// `MAX_EXPIRED_PER_CLAIM` as a parameter for `LIMIT`.
fn most_expired() -> i64 {
    i64::try_from(MAX_EXPIRED_PER_CLAIM).unwrap_or(i64::MAX)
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
