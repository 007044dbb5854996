//! The steps of jobs (CP-*). The store's own transactions and joined ones run the same statements.

use esker_coord_api::{Budget, Joined, Name, Payload, Step, StepAction, StepCall};
use rusqlite::{Connection, OptionalExtension, params};

use crate::{Error, jobs::find_queue};

// The one parameter of these statements is `StepCall::to_json`.

macro_rules! job_in_queue {
    () => {
        "id = ?1 ->> 'job' AND queue_id = (SELECT id FROM esker_queues WHERE name = ?1 ->> 'queue')"
    };
}
macro_rules! the_step {
    () => {
        " job_id = ?1 ->> 'job' AND name = ?1 ->> 'name'"
    };
}

/// Takes the write lock, which a joined transaction may lack.
const LOCK: &str = "DELETE FROM esker_wakes WHERE id = 0 AND ?1 IS NULL";
const NEEDS_CLAIM: &str = concat!(
    "SELECT 'refused' WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE ",
    job_in_queue!(),
    " AND token = ?1 ->> 'token' AND worker = CAST(unhex(?1 ->> 'worker') AS TEXT) AND claim_expires_at >= ?1 ->> 'now')"
);
const READ: &str = concat!(
    "SELECT iif(value IS NULL, 'open', 'value:' || hex(value)) FROM esker_job_steps WHERE",
    the_step!(),
    " AND EXISTS (SELECT 1 FROM esker_jobs WHERE ",
    job_in_queue!(),
    " UNION ALL SELECT 1 FROM esker_dead_jobs WHERE ",
    job_in_queue!(),
    ")"
);
const INSERT: &str = "INSERT INTO esker_job_steps (job_id, name, created_at, has_children, value) \
     VALUES (?1 ->> 'job', ?1 ->> 'name', ?1 ->> 'now', ?1 ->> 'value' IS NULL, unhex(?1 ->> 'value'))";
const SERIAL_KEY: &str = "SELECT 'stored:' || hex(serial_key) FROM esker_job_keys WHERE job_id = ?1 ->> 'job' AND serial_key IS NOT NULL";
const STORED: &str = "SELECT 'stored' WHERE ?1 IS NOT NULL";
const ADOPT: &str = "INSERT INTO esker_job_children (child_id, job_id, name) \
     SELECT value, ?1 ->> 'job', ?1 ->> 'name' FROM json_each(?1, '$.children')";
const IS_TOO_LATE: &str = concat!(
    "SELECT 'refused' WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE ",
    job_in_queue!(),
    ") OR (SELECT value IS NOT NULL OR has_children OR deadline <= ?1 ->> 'now' FROM esker_job_steps WHERE",
    the_step!(),
    ")"
);
const SIGNAL: &str =
    "INSERT INTO esker_signal_job VALUES (?1 ->> 'job', ?1 ->> 'name', unhex(?1 ->> 'value'), ?1 ->> 'now')";
const SET_DEADLINE: &str = "INSERT INTO esker_job_steps (job_id, name, created_at, deadline) \
     VALUES (?1 ->> 'job', ?1 ->> 'name', ?1 ->> 'now', CAST((?1 ->> 'now') + (?1 ->> 'seconds') AS INTEGER)) \
     ON CONFLICT DO UPDATE SET deadline = excluded.deadline WHERE deadline IS NULL AND value IS NULL";
const STORE_ANSWER: &str = concat!(
    "UPDATE esker_job_steps SET value = iif(has_children, (SELECT CAST(json_object('done', count(*) FILTER (WHERE ended = 'done'), \
     'dead', count(*) FILTER (WHERE ended = 'dead'), 'cancelled', count(*) FILTER (WHERE ended = 'cancelled')) AS BLOB) \
     FROM esker_job_children WHERE",
    the_step!(),
    "), x'') WHERE",
    the_step!(),
    " AND value IS NULL AND iif(has_children, NOT EXISTS (SELECT 1 FROM esker_job_children WHERE",
    the_step!(),
    " AND ended IS NULL), deadline <= ?1 ->> 'now')"
);
const SLEEP: &str = concat!(
    "UPDATE esker_jobs SET state = ",
    crate::state::state!(Pending),
    ", attempts = attempts - 1, sleeps_on = ?1 ->> 'name', claim_expires_at = NULL, \
     claimed_at = NULL, token = NULL, worker = NULL, run_at = max(?1 ->> 'now', ifnull((SELECT deadline FROM esker_job_steps WHERE",
    the_step!(),
    "), ?1 ->> 'now')) WHERE id = ?1 ->> 'job'"
);
const WAKE_JOB: &str = "INSERT INTO esker_wake_job VALUES (?1 ->> 'job', ?1 ->> 'name', ?1 ->> 'now')";
const WAKE_QUEUE: &str =
    "INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_queue:' || (?1 ->> 'queue'))";

const END: &str = "INSERT INTO esker_end_steps VALUES (?1, ?2, ?3)";
const PAGE: &str = "SELECT name, created_at, value, deadline, has_children FROM esker_job_steps WHERE job_id = ?1 AND name > ?3 \
     AND EXISTS (SELECT 1 FROM esker_jobs WHERE id = ?1 AND queue_id = ?2 \
         UNION ALL SELECT 1 FROM esker_dead_jobs WHERE id = ?1 AND queue_id = ?2) ORDER BY name";
const CHILDREN: &str = "SELECT count(*) FILTER (WHERE ended = 'done'), count(*) FILTER (WHERE ended = 'dead'), \
     count(*) FILTER (WHERE ended = 'cancelled'), count(*) - count(ended) FROM esker_job_children WHERE job_id = ?1 AND name = ?2";

/// The statements of a call. The first that returns a row ends it, with that answer.
pub(crate) fn statements(call: &StepCall) -> esker_coord_api::Result<&'static [&'static str]> {
    Ok(match call.action {
        StepAction::Read => &[READ],
        StepAction::Save(..) => &[LOCK, NEEDS_CLAIM, READ, INSERT, STORED],
        StepAction::Spawn(_) => &[LOCK, NEEDS_CLAIM, READ, INSERT, SERIAL_KEY, STORED],
        StepAction::Adopt(_) => &[ADOPT, STORED],
        StepAction::Signal(_) => &[LOCK, IS_TOO_LATE, SIGNAL, STORED],
        StepAction::Wait(..) => &[LOCK, NEEDS_CLAIM, SET_DEADLINE, STORE_ANSWER, READ],
        StepAction::Sleep(_) => &[LOCK, NEEDS_CLAIM, SLEEP, WAKE_JOB, WAKE_QUEUE, STORED],
        _ => return Err(call.unknown()),
    })
}

/// Runs the [`statements`] of a call.
pub(crate) fn run(
    conn: &Connection,
    statements: &[&str],
    call: &StepCall,
    now: i64,
) -> Result<Option<String>, Error> {
    let call = call.to_json(now);
    for statement in statements {
        if let Some(answer) = conn
            .prepare_cached(statement)?
            .query_row([&call], |row| row.get(0))
            .optional()?
        {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}

/// Notes that a job is `done`, `dead` or `cancelled`.
pub(crate) fn end(conn: &Connection, job: i64, how: &str, now: i64) -> rusqlite::Result<()> {
    conn.prepare_cached(END)?
        .execute(params![job, how, now])
        .map(drop)
}

/// The steps of a job whose names come after this one.
pub(crate) fn page(conn: &Connection, queue: &Name, job: i64, after: &str) -> Result<Vec<Step>, Error> {
    let mut find = conn.prepare_cached(PAGE)?;
    let steps = find.query_map(params![job, find_queue(conn, queue)?, after], |row| {
        let mut step = Step::default();
        (step.name, step.created_at, step.deadline) = (row.get(0)?, row.get(1)?, row.get(3)?);
        step.value = row.get::<_, Option<Vec<u8>>>(2)?.map(Payload::new);
        if row.get(4)? {
            let counts = conn
                .prepare_cached(CHILDREN)?
                .query_one(params![job, step.name], |row| {
                    let count = |column| row.get(column).map(i64::unsigned_abs);
                    Ok((Joined::new(count(0)?, count(1)?, count(2)?), count(3)?))
                });
            step.children = Some(counts?);
        }
        Ok(step)
    })?;
    let bytes = |step: &rusqlite::Result<Step>| {
        step.iter()
            .flat_map(|step| &step.value)
            .map(|value| value.as_bytes().len())
            .sum()
    };
    Ok(Budget::new(usize::MAX)
        .take(steps, bytes)
        .collect::<rusqlite::Result<_>>()?)
}
