//! The SQL that saves the steps of jobs (CP-*).
//!
//! Each action on a step is a fixed list of [`statements`]. They run in order until one returns a row, which is the
//! reply. So a check, such as `REFUSE_WITHOUT_CLAIM`, is a statement that returns a row only if the action is refused.
//!
//! A step without a value is *open*: it waits for a signal, a deadline, or the child jobs that it has spawned. A job
//! sleeps by giving up its claim until such a step has a value.
//!
//! The actions are plain SQL, so they also run in a joined transaction. Every statement of an action mentions `?1`,
//! even if it needs no parameter, so that all can be bound in the same way.

use esker_coord_api::{StepAction, StepCall, StepReset};
use rusqlite::{Connection, OptionalExtension, params};

use crate::{Error, queues::jobs::queue_id_of};

// The one parameter of an action's statements is the JSON of its `StepCall`, which names the job, the step and the
// action's arguments. Values and the worker's name are hex-encoded, in the call and in the reply.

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

/// The position in the job's history that the call gives, or by default the next unused position.
macro_rules! order {
    () => {
        "ifnull(?1 ->> 'order', (SELECT ifnull(max(ifnull(answer_order, begin_order)), 0) + 1 FROM esker_job_steps WHERE job_id = ?1 ->> 'job'))"
    };
}
/// The steps that end a sleep.
macro_rules! awaited_steps {
    () => {
        "esker_job_steps WHERE job_id = ?1 ->> 'job' AND name IN (SELECT value FROM json_each(?1, '$.awaited'))"
    };
}
/// Marks a step as not yet seen by the handler. A wait for children or a timeout also loses its value, so that it
/// waits again. Any other step keeps its value, and loses its position in the history.
macro_rules! reopen {
    () => {
        "UPDATE esker_job_steps SET answer_order = NULL, is_unreadable = 0, \
         value = iif(has_children OR timer IS 'timeout', NULL, value), deadline = iif(timer IS 'timeout', NULL, deadline), \
         answered_at = iif(has_children OR timer IS 'timeout', NULL, answered_at), \
         begin_order = iif(has_children OR timer IS 'timeout', begin_order, NULL) WHERE"
    };
}

/// Takes the write lock, which an application's transaction may lack, with a deletion that matches no row.
const LOCK: &str = "DELETE FROM esker_wakes WHERE id = 0 AND ?1 IS NULL";
/// Refuses the action unless the caller's claim on the job is still valid.
const REFUSE_WITHOUT_CLAIM: &str = concat!(
    "SELECT 'refused' WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE ",
    job_in_queue!(),
    " AND token = ?1 ->> 'token' AND worker = CAST(unhex(?1 ->> 'worker') AS TEXT) AND claim_expires_at >= ?1 ->> 'now')"
);
/// Replies with the step's value or `open`. A missing step gives no row, so only then does a later `INSERT` run.
const READ: &str = concat!(
    "SELECT iif(value IS NULL, 'open', 'value:' || hex(value)) FROM esker_job_steps WHERE",
    the_step!(),
    " AND ",
    queue_id_of!("job_id"),
    " = (SELECT id FROM esker_queues WHERE name = ?1 ->> 'queue')"
);
const INSERT: &str = "INSERT INTO esker_add_step \
     VALUES (?1 ->> 'job', ?1 ->> 'name', unhex(?1 ->> 'value'), ?1 ->> 'now', ?1 ->> 'order', ?1 ->> 'is_answer')";
/// Like `STORED`, if a new child has the serial key of the job or of an ancestor, and adds that key to the reply.
const INHERITED_KEY: &str = "WITH RECURSIVE ancestors (id) AS (SELECT ?1 ->> 'job' \
        UNION ALL SELECT job_id FROM ancestors CROSS JOIN esker_job_children ON child_id = id) \
     SELECT 'stored:' || hex(serial_key) FROM json_each(?1, '$.children') CROSS JOIN esker_job_keys ON job_id = value \
     WHERE serial_key IS NOT NULL AND (serial_key, key_space) IN ( \
        SELECT serial_key, key_space FROM ancestors CROSS JOIN esker_job_keys ON job_id = id \
        UNION ALL SELECT serial_key, key_space FROM ancestors CROSS JOIN esker_dead_jobs USING (id) \
            CROSS JOIN esker_queues q ON q.id = queue_id) LIMIT 1";
/// Always returns a row, which reports success.
const STORED: &str = "SELECT 'stored' WHERE ?1 IS NOT NULL";
/// Records new jobs as the children of the step.
const ADOPT: &str = "INSERT INTO esker_job_children (child_id, job_id, name) \
     SELECT value, ?1 ->> 'job', ?1 ->> 'name' FROM json_each(?1, '$.children')";
/// Refuses a signal if the job has ended, or if the step has a value or children or is past its deadline. A step
/// whose value the handler could not decode still takes a signal as a correction, even in a dead job.
const REFUSE_IF_TOO_LATE: &str = concat!(
    "SELECT 'refused' WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE ",
    job_in_queue!(),
    " UNION ALL SELECT 1 FROM esker_dead_jobs WHERE ",
    job_in_queue!(),
    " AND (SELECT is_unreadable FROM esker_job_steps WHERE",
    the_step!(),
    ")) OR (SELECT closed_at <= ?1 ->> 'now' FROM esker_closing_steps WHERE",
    the_step!(),
    ")"
);
const SIGNAL: &str = "INSERT INTO esker_store_signal VALUES (?1 ->> 'job', ?1 ->> 'name', unhex(?1 ->> 'value'), ?1 ->> 'now')";
/// Refuses the action unless the job is live or dead.
const REFUSE_IF_GONE: &str = concat!(
    "SELECT 'refused' WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE ",
    job_in_queue!(),
    " UNION ALL SELECT 1 FROM esker_dead_jobs WHERE ",
    job_in_queue!(),
    ")"
);
/// Like `SIGNAL`, under the first of the names `name`, `name#2` and so on that takes the value.
const SEND: &str =
    "INSERT INTO esker_send_to_job VALUES (?1 ->> 'job', ?1 ->> 'name', unhex(?1 ->> 'value'), ?1 ->> 'now')";
/// Creates an open step with a deadline. A step that has a deadline or a value stays as it is.
const SET_DEADLINE: &str = concat!(
    "INSERT INTO esker_job_steps (job_id, name, created_at, deadline, timer, begin_order) \
     VALUES (?1 ->> 'job', ?1 ->> 'name', ?1 ->> 'now', CAST((?1 ->> 'now') + (?1 ->> 'seconds') AS INTEGER), ?1 ->> 'timer', ",
    order!(),
    ") ON CONFLICT DO UPDATE SET deadline = excluded.deadline WHERE deadline IS NULL AND value IS NULL"
);
/// Stores the value that is due: the counts of children that have all ended, or an empty value after the deadline.
const STORE_DUE_VALUE: &str = concat!(
    "UPDATE esker_job_steps SET answered_at = iif(has_children, ?1 ->> 'now', deadline), \
     value = iif(has_children, (SELECT CAST(json_object('done', count(*) FILTER (WHERE ended = 'done'), \
     'dead', count(*) FILTER (WHERE ended = 'dead'), 'cancelled', count(*) FILTER (WHERE ended = 'cancelled')) AS BLOB) \
     FROM esker_job_children WHERE",
    the_step!(),
    "), x'') WHERE",
    the_step!(),
    " AND value IS NULL AND iif(has_children, NOT EXISTS (SELECT 1 FROM esker_job_children WHERE",
    the_step!(),
    " AND ended IS NULL), deadline <= ?1 ->> 'now')"
);
/// Records the position at which the handler gets the value. `is_answer` is true if this call passes the value to it.
const RECORD_ORDER: &str = concat!(
    "UPDATE esker_job_steps SET begin_order = ifnull(begin_order, ?1 ->> 'order'), answer_order = ifnull(answer_order, ?1 ->> 'order'), \
     is_unreadable = 0 WHERE",
    the_step!(),
    " AND value IS NOT NULL AND ?1 ->> 'is_answer'"
);
const REOPEN: &str = concat!(reopen!(), the_step!());
/// Notes that the handler cannot decode the value, so that a signal may replace it.
const MARK_UNREADABLE: &str = concat!("UPDATE esker_job_steps SET is_unreadable = 1 WHERE", the_step!());
/// Makes the job pending until the first deadline of its awaited steps, and gives its attempt back.
const SLEEP: &str = concat!(
    "UPDATE esker_jobs SET state = ",
    crate::queues::state::state!(Pending),
    ", attempts = attempts - 1, sleeps_on = ?1 ->> 'sleeps_on', claim_expires_at = NULL, \
     claimed_at = NULL, token = NULL, worker = NULL, crash = NULL, \
     run_at = max(?1 ->> 'now', ifnull((SELECT min(deadline) FROM ",
    awaited_steps!(),
    "), ?1 ->> 'now')) WHERE id = ?1 ->> 'job'"
);
/// Makes the job compete again with the other jobs of its tenant, if it has one.
const REJOIN_TENANT: &str = "INSERT INTO esker_rejoin_tenant VALUES (?1 ->> 'job')";
/// Ends the sleep at once if an awaited step already has its value.
const WAKE_JOB: &str = concat!(
    "INSERT INTO esker_wake_job SELECT job_id, name, ?1 ->> 'now' FROM ",
    awaited_steps!()
);
const WAKE_QUEUE: &str =
    "INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_queue:' || (?1 ->> 'queue'))";

// The remaining statements belong to no action, and take ordinary parameters.

const END: &str = "INSERT INTO esker_end_steps VALUES (?1, ?2, ?3)";
/// The first two statements delete a step and the links to its children. The third reopens a step.
const RESET: [&str; 3] = [
    "DELETE FROM esker_job_steps WHERE job_id = ?1 AND name = ?2",
    "DELETE FROM esker_job_children WHERE job_id = ?1 AND name = ?2",
    concat!(reopen!(), " job_id = ?1 AND name = ?2"),
];
/// The statements of a call, in order. The first statement that returns a row ends the call, and that row is
/// the reply.
pub(crate) fn statements(call: &StepCall) -> &'static [&'static str] {
    match call.action {
        StepAction::Read => &[READ],
        StepAction::Save(..) | StepAction::Spawn(_) => &[LOCK, REFUSE_WITHOUT_CLAIM, READ, INSERT, STORED],
        StepAction::Adopt(_) => &[ADOPT, INHERITED_KEY, STORED],
        StepAction::Signal(_) => &[LOCK, REFUSE_IF_TOO_LATE, SIGNAL, STORED],
        StepAction::Wait(..) => &[
            LOCK,
            REFUSE_WITHOUT_CLAIM,
            SET_DEADLINE,
            STORE_DUE_VALUE,
            RECORD_ORDER,
            READ,
        ],
        StepAction::Sleep(_) => &[
            LOCK,
            REFUSE_WITHOUT_CLAIM,
            SLEEP,
            REJOIN_TENANT,
            WAKE_JOB,
            WAKE_QUEUE,
            STORED,
        ],
        StepAction::Send(_) => &[LOCK, REFUSE_IF_GONE, SEND, STORED],
        StepAction::Reopen(_) => &[LOCK, REFUSE_WITHOUT_CLAIM, REOPEN, STORED],
        StepAction::MarkUnreadable(_) => &[LOCK, REFUSE_WITHOUT_CLAIM, MARK_UNREADABLE, STORED],
    }
}

/// Runs the [`statements`] of a call, and returns the reply. `None` means that the step does not exist.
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

/// Notes that a job is `done`, `dead` or `cancelled`. That tells its parent, and deletes its steps unless the job is
/// still stored.
pub(crate) fn end(conn: &Connection, job: i64, how: &str, now: i64) -> rusqlite::Result<()> {
    conn.prepare_cached(END)?
        .execute(params![job, how, now])
        .map(drop)
}

/// Deletes and reopens the steps that `reset` lists, so that a dead job can run again from an earlier step (CP-10).
pub(crate) fn reset(conn: &Connection, job: i64, reset: &StepReset) -> rusqlite::Result<()> {
    for (sql, names) in RESET
        .into_iter()
        .zip([&reset.forget, &reset.forget, &reset.reopen])
    {
        let mut statement = conn.prepare_cached(sql)?;
        for name in names {
            statement.execute(params![job, name])?;
        }
    }
    Ok(())
}
