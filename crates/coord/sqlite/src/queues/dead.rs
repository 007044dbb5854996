//! Dead jobs: the sweep that finds them, and the operations on them (CQ-06, CI-02).
//!
//! A dead job is one row of `esker_dead_jobs`. A redrive copies it back to `esker_jobs`, to `esker_job_payloads` if its
//! payload is large, and to `esker_job_keys` if it has a key or a tenant.

use std::ops::RangeInclusive;

use esker_coord_api::{DeathCheck, Job, Name, StepReset, channels};
use rusqlite::{Connection, OptionalExtension, Params, params};

use super::{
    dying::move_if_dead,
    has_begun,
    jobs::{MAX_INLINE_BYTES, find_queue, live_jobs_without_payload, read_live},
    keys::take_key,
    state::{State, state},
};
use crate::{Error, Savepoint, workflows::steps};

/// Selects up to `?4` jobs of the queue `?1` in the state `?2` that have expired by the time `?3`.
pub(crate) const EXPIRED: &str = live_jobs_without_payload!(
    "INDEXED BY esker_jobs_expiring WHERE queue_id = ?1 AND state = ?2 AND expires_at <= ?3 LIMIT ?4"
);
/// Selects up to `?3` jobs of the queue `?1` whose last possible claim has expired before the time `?2`.
pub(crate) const OUT_OF_ATTEMPTS: &str = live_jobs_without_payload!(
    "INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(FinalAttempt),
    " AND claim_expires_at < ?2 LIMIT ?3"
);
/// Deletes the dead jobs whose retention has ended by the time `?2`.
pub(crate) const DELETE_OLD: &str = "DELETE FROM esker_dead_jobs WHERE queue_id = ?1 AND delete_at <= ?2";
/// Copies the dead jobs with ids from `?2` to `?3` to the live ones, with the start time `?4`. Payloads larger than
/// `?5` bytes are left to `REDRIVE_PAYLOADS`.
pub(crate) const REDRIVE: &str = concat!(
    "INSERT INTO esker_jobs (id, queue_id, state, priority, run_at, attempts, max_attempts, visibility_timeout_s, \
     backoff_base_s, dead_letter_retention_s, created_at, boundary, last_error, in_journal, options, payload) \
     SELECT id, queue_id, iif(ifnull(serial_key, tenant) IS NULL, ",
    state!(Pending),
    ", ",
    state!(Waiting),
    "), priority, ?4, 0, max_attempts, visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, \
     boundary, last_error, in_journal, options, iif(length(payload) > ?5, NULL, payload) FROM esker_dead_jobs \
     WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3"
);
/// Copies the payloads larger than `?4` bytes, of the dead jobs with ids from `?2` to `?3`, to their own table.
pub(crate) const REDRIVE_PAYLOADS: &str = "INSERT INTO esker_job_payloads (job_id, payload) \
     SELECT id, payload FROM esker_dead_jobs WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND length(payload) > ?4";
/// Copies the keys and tenants of the dead jobs with ids from `?2` to `?3`, with the start time `?4`.
///
/// A job with a serial key first waits for a place of that key (`waits`). It competes for a place of its tenant only
/// afterwards, so `tenant_waits` is 1 only for a job that has a tenant and no serial key.
pub(crate) const REDRIVE_KEYS: &str = "INSERT INTO esker_job_keys (job_id, queue_id, unique_key, key_until_done, serial_key, \
     serial_limit, run_at, waits, tenant, tenant_limit, tenant_waits, key_space) \
     SELECT id, queue_id, unique_key, key_until_done, serial_key, serial_limit, ?4, serial_key IS NOT NULL, tenant, \
     options ->> 'tenant_limit', iif(tenant IS NOT NULL AND serial_key IS NULL, 1, NULL), \
     (SELECT key_space FROM esker_queues WHERE id = ?1) FROM esker_dead_jobs \
     WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND coalesce(serial_key, unique_key, tenant) IS NOT NULL";
/// Settles each tenant of the dead jobs with ids from `?2` to `?3`.
const SETTLE_TENANTS: &str = "INSERT INTO esker_settle_tenant \
     SELECT DISTINCT (SELECT key_space FROM esker_queues WHERE id = ?1), tenant, options ->> 'tenant_limit' FROM esker_dead_jobs \
     WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND +tenant IS NOT NULL";
/// Selects the first dead job with an id from `?2` to `?3` that may have to stay dead: it has a unique key, or needs force (CP-23).
const NEXT_IN_DOUBT: &str = "SELECT id, unique_key, holds_key IS TRUE, job_id IS NOT NULL FROM esker_dead_jobs \
     LEFT JOIN esker_job_steps ON job_id = id AND name = '(compensated)' \
     WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND ifnull(unique_key, job_id) IS NOT NULL ORDER BY id LIMIT 1";
/// The jobs with ids from `?2` to `?3` that have kept their serial keys count as begun, and go first (CJ-64).
const RESUME_HOLDERS: [&str; 2] = [
    "UPDATE esker_jobs SET sleeps_on = '' \
     WHERE id IN (SELECT id FROM esker_dead_jobs WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND +holds_key)",
    "UPDATE esker_job_keys SET waits = 0 \
     WHERE job_id IN (SELECT id FROM esker_dead_jobs WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND +holds_key)",
];
/// Settles each serial key of the dead jobs with ids from `?2` to `?3`.
pub(crate) const SETTLE: &str = "INSERT INTO esker_settle_key \
     SELECT DISTINCT (SELECT key_space FROM esker_queues WHERE id = ?1), serial_key, serial_limit FROM esker_dead_jobs \
     WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3 AND +serial_key IS NOT NULL";
/// Marks the redriven job `?1` as *begun*, because it has saved steps. A new job with the same unique key cannot
/// replace or postpone a job that has begun.
///
/// The first statement makes the job give up its unique key, as a running job does, unless it keeps the key until it is
/// done. The second sets the flag for a begun job, which is an empty `sleeps_on`. It skips a job with a serial key, for
/// which the flag would also mean that the job has its place.
const MARK_BEGUN: [&str; 2] = [
    "UPDATE esker_job_keys SET former_key = unique_key, unique_key = NULL WHERE job_id = ?1 AND key_until_done IS NOT 1",
    "UPDATE esker_jobs SET sleeps_on = '' WHERE id = ?1 AND (SELECT serial_key IS NULL FROM esker_job_keys WHERE job_id = ?1)",
];
pub(crate) const DELETE: &str = "DELETE FROM esker_dead_jobs WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3";

/// The number of jobs that a sweep loads at once.
const SWEEP_BATCH: i64 = 256;

/// The ids of all jobs.
pub(crate) const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

/// Moves all jobs that have expired or used their last attempt to the dead ones, and deletes dead jobs after their
/// retention. Returns the number of moved jobs.
pub(crate) fn sweep_expired(conn: &Connection, queue: &Name, now: i64) -> Result<u64, Error> {
    let Some(queue_id) = find_queue(conn, queue)? else {
        return Ok(0);
    };

    let mut moved = 0;
    for state in State::ALL {
        moved += move_all(
            conn,
            EXPIRED,
            params![queue_id, state.text(), now, SWEEP_BATCH],
            queue_id,
            queue,
            now,
        )?;
    }
    moved += move_all(
        conn,
        OUT_OF_ATTEMPTS,
        params![queue_id, now, SWEEP_BATCH],
        queue_id,
        queue,
        now,
    )?;

    conn.prepare_cached(DELETE_OLD)?.execute([queue_id, now])?;
    Ok(moved)
}

/// Makes the dead jobs with these ids pending, and returns their number. They are ready now, have all their attempts again
/// and no longer expire. A job stays dead while another has its unique key (CI-02).
///
/// `reset` names the saved steps that the job must repeat (CP-10). With it, `ids` must be a single job.
pub(crate) fn redrive(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    ids: &RangeInclusive<i64>,
    reset: Option<&StepReset>,
    now: i64,
) -> Result<u64, Error> {
    let conn = tx.connection();
    let Some(queue_id) = find_queue(conn, queue)? else {
        return Ok(0);
    };

    // Two dead jobs may have the same unique key, so the range cannot be revived at once. It is split at each job with
    // a unique key, and that job is included only if its key is free. A later job with the same key then finds it
    // taken, and stays dead.
    let mut first = *ids.start();
    let last = *ids.end();
    let mut redriven = 0;
    let mut begun: Vec<i64> = Vec::new();
    let mut find = conn.prepare_cached(NEXT_IN_DOUBT)?;
    while let Some((job, key, holds_key, needs_force)) = find
        .query_one([queue_id, first, last], |row| {
            <(i64, Option<String>, bool, bool)>::try_from(row)
        })
        .optional()?
    {
        let mut is_revived = !needs_force || reset.is_some_and(StepReset::is_forced);
        if is_revived && let Some(key) = &key {
            let holder = take_key(conn, queue_id, key, None, now)?;
            is_revived = holder.is_none();
        }
        let part_end = if is_revived { job } else { job - 1 };
        redriven += revive(conn, queue_id, &(first..=part_end), reset, now)?;
        if is_revived && key.is_some() && (holds_key || has_begun(conn, job)?) {
            begun.push(job);
        }
        first = job + 1;
    }
    drop(find);
    redriven += revive(conn, queue_id, &(first..=last), reset, now)?;

    for job in begun {
        for statement in MARK_BEGUN {
            conn.prepare_cached(statement)?.execute([job])?;
        }
    }

    if redriven > 0 {
        tx.wake(&channels::queue(queue));
    }
    Ok(redriven)
}

/// Makes a range of a queue's dead jobs pending, and returns their number. The caller has checked that their
/// unique keys are free.
fn revive(
    conn: &Connection,
    queue_id: i64,
    ids: &RangeInclusive<i64>,
    reset: Option<&StepReset>,
    now: i64,
) -> rusqlite::Result<u64> {
    let first = ids.start();
    let last = ids.end();
    conn.prepare_cached(REDRIVE_PAYLOADS)?
        .execute(params![queue_id, first, last, MAX_INLINE_BYTES])?;
    let revived =
        conn.prepare_cached(REDRIVE)?
            .execute(params![queue_id, first, last, now, MAX_INLINE_BYTES])?;
    conn.prepare_cached(REDRIVE_KEYS)?
        .execute([queue_id, *first, *last, now])?;

    for statement in RESUME_HOLDERS.into_iter().chain([SETTLE, SETTLE_TENANTS]) {
        conn.prepare_cached(statement)?
            .execute([queue_id, *first, *last])?;
    }
    if let Some(reset) = reset.filter(|_| revived > 0) {
        steps::reset(conn, *last, reset)?;
    }

    // The statements above read the dead rows, so those are deleted last. A trigger on this deletion records the
    // redrive in each job's remaining steps (CP-15).
    delete(conn, queue_id, ids)
}

/// Deletes all dead jobs. Returns their number.
pub(crate) fn purge(conn: &Connection, queue: &Name) -> Result<u64, Error> {
    match find_queue(conn, queue)? {
        Some(queue_id) => Ok(delete(conn, queue_id, &ALL)?),
        None => Ok(0),
    }
}

/// Deletes one dead job, and returns whether the queue had it.
pub(crate) fn delete_one(conn: &Connection, queue: &Name, id: i64) -> Result<bool, Error> {
    match find_queue(conn, queue)? {
        Some(queue) => Ok(delete(conn, queue, &(id..=id))? > 0),
        None => Ok(false),
    }
}

/// Deletes the dead jobs in a range of ids, and returns their number.
pub(crate) fn delete(conn: &Connection, queue: i64, ids: &RangeInclusive<i64>) -> rusqlite::Result<u64> {
    let deleted = conn
        .prepare_cached(DELETE)?
        .execute([queue, *ids.start(), *ids.end()])?;
    Ok(u64::try_from(deleted).unwrap_or(u64::MAX))
}

/// Moves the jobs that the statement finds to the dead ones, until it finds none.
fn move_all(
    conn: &Connection,
    sql: &str,
    params: impl Params + Copy,
    queue: i64,
    name: &Name,
    now: i64,
) -> Result<u64, Error> {
    let mut moved = 0;
    let mut find = conn.prepare_cached(sql)?;
    loop {
        let jobs: Vec<Job> = find
            .query_map(params, |row| read_live(row, name))?
            .collect::<rusqlite::Result<_>>()?;

        let before = moved;
        for job in jobs {
            moved += u64::from(move_if_dead(conn, queue, &job, now, DeathCheck::AtSweep)?.is_some());
        }
        if moved == before {
            return Ok(moved);
        }
    }
}
