//! What the dashboard and `esker queue show` read (CI-04, CI-06). Only a thorough search costs more as the store grows.

use esker_coord_api::{
    DECLINED_PREFIX, DeclinedJob, FailedAttempt, FoundJobs, JobCount, JobDetails, JobFacts, JobList, JobScan,
    MAX_DECLINE_DELAY_S, MAX_DECLINED, MAX_FOUND, MAX_SCANNED, Name, Phase,
};
use rusqlite::{Connection, OptionalExtension, params, types::Type};

use crate::{
    Error,
    queues::{
        claims,
        jobs::{find_dead, find_live, find_queue, live_payload, queue_id_of, read_dead},
        state::claimable,
    },
};

/// Selects a done job in the columns of a dead one, so that `read_dead` can read it.
pub(crate) const DONE: &str = "SELECT id, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, NULL, created_at, \
     NULL, NULL, last_error, payload, NULL, tenant, serial_key, unique_key, done_at FROM esker_done_jobs WHERE id = ?1 AND queue_id = ?2";

/// Selects the [`JobFacts`] of the job `?1` as one JSON object. `?2` is the current time. `$own` has the JSON members
/// that differ between the tables, and `$from` is the table.
macro_rules! facts {
    ($own:literal, $from:literal) => {
        concat!(
            "SELECT json_object('now', ?2, 'serial_limit', serial_limit, 'options', json(options), \
             'progress', (SELECT progress FROM esker_job_reports WHERE job_id = ?1), \
             'parent', json((SELECT json_object('queue', q.name, 'id', c.job_id, 'step', c.name) FROM esker_job_children c \
             CROSS JOIN esker_queues q ON q.id = ",
            queue_id_of!("c.job_id"),
            " WHERE child_id = ?1)), ",
            $own,
            ") FROM ",
            $from,
            " WHERE id = ?1"
        )
    };
}
/// The facts of a live job. For a waiting job, the "holders" are up to ten jobs that have the places which it needs.
/// `json(iif(…))` turns an integer into a JSON boolean. The unary `+` keeps SQLite from choosing an index for the order.
const LIVE_FACTS: &str = facts!(
    "'in_journal', json(iif(in_journal, 'true', 'false')), 'sleeps_on', sleeps_on, 'crash', nullif(crash, 'ahead'), \
     'serial_holders', json(iif(waits, (SELECT json_group_array(job_id) FROM (SELECT job_id FROM esker_serial_holders \
        WHERE serial_key = k.serial_key AND key_space = k.key_space AND serial_limit = k.serial_limit \
        ORDER BY +job_id LIMIT 10)), NULL)), \
     'tenant_holders', json(iif(tenant_waits, (SELECT json_group_array(job_id) FROM (SELECT job_id FROM esker_job_keys \
        WHERE tenant = k.tenant AND key_space = k.key_space AND tenant_limit = k.tenant_limit AND tenant_waits = 0 \
        ORDER BY +job_id LIMIT 10)), NULL))",
    "esker_jobs LEFT JOIN esker_job_keys k ON job_id = id"
);
const DEAD_FACTS: &str = facts!(
    "'in_journal', json(iif(in_journal, 'true', 'false'))",
    "esker_dead_jobs"
);
const DONE_FACTS: &str = facts!("'done_at', done_at", "esker_done_jobs");

// These select the id and the start time of the jobs in a list. Dead and done jobs have 0 as their start time.
// `?1` is the queue. `READY` and `SCHEDULED` read the priority `?2` at the time `?3`, and omit the jobs
// that wait for a place, which `WAITING` selects between the start times `?2` and `?3`.
pub(crate) const READY: &str = concat!(
    "SELECT id, run_at FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND run_at <= ?3 AND token IS NULL"
);
pub(crate) const SCHEDULED: &str = concat!(
    "SELECT id, run_at FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND run_at > ?3 AND token IS NULL"
);
pub(crate) const WAITING: &str = "SELECT job_id, run_at FROM esker_job_keys INDEXED BY esker_job_keys_waiting \
     WHERE queue_id = ?1 AND (waits = 1 OR tenant_waits = 1) AND waits IN (0, 1) AND run_at BETWEEN ?2 AND ?3";
pub(crate) const RUNNING: &str = "SELECT id, run_at FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND claim_expires_at IS NOT NULL";
pub(crate) const ALL_DEAD: &str = "SELECT id, 0 FROM esker_dead_jobs WHERE queue_id = ?1 ORDER BY id";
pub(crate) const ALL_DONE: &str =
    "SELECT id, 0 FROM esker_done_jobs WHERE queue_id = ?1 ORDER BY done_at DESC, id DESC";

/// The tables that a search reads, each with the expression for its payload.
const SEARCHED: [(&str, &str); 3] = [
    ("esker_jobs", live_payload!()),
    ("esker_dead_jobs", "payload"),
    ("esker_done_jobs", "payload"),
];
/// Selects the queue's name and the id of the job `?1`, in whichever table that job is.
const QUEUE_OF: &str = concat!(
    "SELECT name, ?1 FROM esker_queues WHERE id = ",
    queue_id_of!("?1")
);

/// Returns a live, dead or done job of the queue, with the further facts that the dashboard shows.
pub(crate) fn details(
    conn: &Connection,
    queue: &Name,
    id: i64,
    now: i64,
) -> Result<Option<JobDetails>, Error> {
    let Some(queue_id) = find_queue(conn, queue)? else {
        return Ok(None);
    };

    let (job, facts) = if let Some(job) = find_live(conn, queue_id, queue, id)? {
        (job, LIVE_FACTS)
    } else if let Some(job) = find_dead(conn, queue_id, queue, id)? {
        (job, DEAD_FACTS)
    } else if let Some(job) = conn
        .prepare_cached(DONE)?
        .query_one([id, queue_id], |row| read_dead(row, queue))
        .optional()?
    {
        (job, DONE_FACTS)
    } else {
        return Ok(None);
    };

    let facts = conn.prepare_cached(facts)?.query_one([id, now], |row| {
        JobFacts::from_json(row.get_ref(0)?.as_str()?)
            .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, error.into()))
    })?;
    Ok(Some(JobDetails::new(job, facts)))
}

/// Reads the jobs of a list. It reads at most one more than `MAX_SCANNED`, which shows that the list is longer.
pub(crate) fn scan(conn: &Connection, queue: &Name, list: JobList, now: i64) -> Result<JobScan, Error> {
    Ok(JobScan::of(
        list,
        entries(conn, queue, list, MAX_SCANNED + 1, now)?,
        now,
    ))
}

/// Reads the ids and start times of up to `most` jobs of a list.
pub(crate) fn entries(
    conn: &Connection,
    queue: &Name,
    list: JobList,
    most: usize,
    now: i64,
) -> Result<Vec<(i64, i64)>, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(Vec::new());
    };

    let mut entries: Vec<(i64, i64)> = Vec::new();
    // `read` appends the rows of a statement to `entries`, and returns whether there is space for more.
    let mut read = |sql: &str, values: &[i64]| {
        let mut select = conn.prepare_cached(sql)?;
        let found = select.query_map(rusqlite::params_from_iter(values), |row| row.try_into())?;
        for entry in found.take(most - entries.len()) {
            entries.push(entry?);
        }
        Ok::<_, rusqlite::Error>(entries.len() < most)
    };

    match list {
        JobList::In(phase @ (Phase::Ready | Phase::Scheduled)) => {
            // The index orders jobs by priority before start time, so read one priority at a time, from the highest.
            let mut next = claims::first_priority(conn, id)?;
            while let Some(priority) = next
                && read(
                    if phase == Phase::Ready { READY } else { SCHEDULED },
                    &[id, priority, now],
                )?
            {
                next = claims::next_priority(conn, id, priority)?;
            }
            let (earliest, latest) = match phase {
                Phase::Ready => (i64::MIN, now),
                _ => (now.saturating_add(1), i64::MAX),
            };
            read(WAITING, &[id, earliest, latest])?
        }
        JobList::In(Phase::Running) => read(RUNNING, &[id])?,
        JobList::In(_) => read(ALL_DEAD, &[id])?,
        JobList::Done => read(ALL_DONE, &[id])?,
    };
    Ok(entries)
}

/// Returns the size of each list of each queue, as far as `scan` reads it.
pub(crate) fn count(conn: &Connection, queues: &[Name], now: i64) -> Result<Vec<JobCount>, Error> {
    let mut counts = Vec::new();
    for queue in queues {
        for list in JobList::ALL {
            counts.push(scan(conn, queue, list, now)?.count());
        }
    }
    Ok(counts)
}

/// Selects the job `?1` if it starts by the time `?2`, and its last error begins with `?3`.
const DECLINED: &str =
    "SELECT run_at, last_error FROM esker_jobs WHERE id = ?1 AND run_at <= ?2 AND instr(last_error, ?3) = 1";

/// Returns the scheduled jobs that a worker has left to other workers, for example because it lacks their task. Their
/// last error begins with `DECLINED_PREFIX`.
pub(crate) fn declined(conn: &Connection, queues: &[Name], now: i64) -> Result<Vec<DeclinedJob>, Error> {
    let list = JobList::In(Phase::Scheduled);
    // A declined job is offered again within this delay, so a job with a later start is not one.
    let latest = now.saturating_add(MAX_DECLINE_DELAY_S);
    let mut select = conn.prepare_cached(DECLINED)?;

    let mut jobs = Vec::new();
    for queue in queues {
        let read = |id| {
            let job = select.query_one(params![id, latest, DECLINED_PREFIX], |row| {
                Ok(DeclinedJob {
                    queue: queue.to_string(),
                    id,
                    run_at: row.get(0)?,
                    last_error: row.get(1)?,
                    now,
                })
            });
            job.optional().transpose()
        };
        // `after` with 0 returns all ids of the scan, in ascending order.
        let scheduled = scan(conn, queue, list, now)?.after(list, 0);
        for job in scheduled.into_iter().filter_map(read).take(MAX_DECLINED) {
            jobs.push(job?);
        }
    }
    Ok(jobs)
}

/// Finds the jobs that have `text` as their id, or within their payload, idempotency key or errors. Unless it
/// `is_thorough`, the search covers only the newest `MAX_SCANNED` jobs of each table.
pub(crate) fn search(conn: &Connection, text: &str, is_thorough: bool) -> Result<FoundJobs, Error> {
    let mut found = FoundJobs::default();
    // The job with this id comes first. The statements below exclude it (`id IS NOT ?3`), so that it is listed once.
    let id = text.parse::<i64>().ok();
    found
        .jobs
        .extend(conn.query_one(QUEUE_OF, [id], |row| row.try_into()).optional()?);

    let in_step = FailedAttempt::escape(text);
    for (table, payload) in SEARCHED {
        let find_cut = format!("SELECT id FROM {table} ORDER BY id DESC LIMIT 1 OFFSET {MAX_SCANNED}");
        let newest_left_out: Option<i64> = conn
            .query_one(&find_cut, [], |row| row.get(0))
            .optional()?
            .filter(|_| !is_thorough);
        found.is_cut |= newest_left_out.is_some();

        let mut select = conn.prepare(&format!(
            "SELECT (SELECT name FROM esker_queues WHERE id = {table}.queue_id), id FROM {table} WHERE id > ?2 AND id IS NOT ?3 \
             AND (instr({payload}, CAST(?1 AS BLOB)) OR instr(last_error, ?1) OR instr(options ->> 'idempotency_key', ?1) \
                OR EXISTS (SELECT 1 FROM esker_job_steps WHERE job_id = {table}.id \
                    AND instr(value, CAST(?4 AS BLOB)) = 1 AND instr(value, CAST(?5 AS BLOB)))) \
             ORDER BY id DESC LIMIT {MAX_FOUND}"
        ))?;
        let values = params![
            text,
            newest_left_out.unwrap_or(0),
            id,
            FailedAttempt::PREFIX,
            in_step
        ];
        for job in select.query_map(values, |row| row.try_into())? {
            found.jobs.push(job?);
        }
    }
    Ok(found)
}
