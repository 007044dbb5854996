//! The SQL that saves and reads the steps of jobs (the contract's rules `CP-…`).
//!
//! Each action on a step is a fixed list of [`statements`]. They run in order until one returns a row, which is the
//! reply. So a check, such as `NEEDS_CLAIM`, is a statement that returns a row only if the action is refused.
//!
//! - A *claim* is a worker's temporary, exclusive hold on a job. The worker's name and a token identify it.
//! - A *step* is a named part of a job whose value, or *answer*, is saved. A later attempt *replays* the job: the
//!   handler starts again, and saved steps return their values without running.
//! - A step without a value is *open*: it waits for a *signal* (a value from outside), a deadline, or the child jobs
//!   that it has spawned. A job *sleeps* by giving up its claim until such a step has a value.
//! - `Signal` gives a value to the step of one name, and is refused if that step has one. `Send` takes the next free
//!   name instead (`name`, `name#2`, …), so a job can get a series of values.
//! - A step's `timer` is the purpose of its deadline: `sleep`, or `timeout` if it limits another wait.
//! - `begin_order` and `answer_order` are positions in the job's history. They record when the handler began a step
//!   and got its value, so that a replay keeps that order.
//!
//! The actions are plain SQL, so they also run in a transaction that an application has opened with its own driver.
//! An insert into a view, such as `esker_add_step`, runs that view's trigger like a procedure. Every statement of an
//! action mentions `?1`, even if it needs no parameter, so that all can be bound in the same way.

use esker_coord_api::{Budget, Child, Joined, Name, Payload, Step, StepAction, StepCall, StepReset, Timer};
use rusqlite::{Connection, OptionalExtension, params};

use crate::{
    Error,
    queues::jobs::{find_queue, queue_id_of},
};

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
const NEEDS_CLAIM: &str = concat!(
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
const IS_TOO_LATE: &str = concat!(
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
/// Refuses the action unless the job is live (unfinished) or dead (failed permanently, and kept for repair).
const IS_GONE: &str = concat!(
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
const STORE_ANSWER: &str = concat!(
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
const NUMBER_ANSWER: &str = concat!(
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
/// Makes the job compete again with the other jobs of its tenant (the customer that it runs for), if it has one.
const REJOIN_TENANT: &str = "INSERT INTO esker_rejoin_tenant VALUES (?1 ->> 'job')";
/// Ends the sleep at once if an awaited step already has its answer.
const WAKE_JOB: &str = concat!(
    "INSERT INTO esker_wake_job SELECT job_id, name, ?1 ->> 'now' FROM ",
    awaited_steps!()
);
/// Tells the queue's idle workers to look at it again.
const WAKE_QUEUE: &str =
    "INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_queue:' || (?1 ->> 'queue'))";

// The remaining statements belong to no action, and take ordinary parameters.

const END: &str = "INSERT INTO esker_end_steps VALUES (?1, ?2, ?3)";
/// Selects the steps of job `?1` in queue `?2` whose names come after `?3`. `queue_id_of!` finds a job's queue.
const PAGE: &str = concat!(
    "SELECT name, created_at, value, deadline, has_children, answered_at, begin_order, answer_order, signal_order, timer, is_unreadable \
     FROM esker_job_steps WHERE job_id = ?1 AND name > ?3 AND ",
    queue_id_of!("?1"),
    " = ?2 ORDER BY name"
);
const JOB_EXISTS: &str = concat!("SELECT ", queue_id_of!("?1"), " IS NOT NULL");
/// Selects up to `?5` children of step `?3` of job `?1` in queue `?2`, with ids above `?4`. The unary `+` keeps SQLite
/// from scanning the children of all jobs in id order to avoid a sort.
const CHILD_PAGE: &str = concat!(
    "SELECT child_id, (SELECT name FROM esker_queues WHERE id = ",
    queue_id_of!("child_id"),
    "), ended, result FROM esker_job_children WHERE ",
    queue_id_of!("?1"),
    " = ?2 AND child_id IN (SELECT child_id FROM esker_job_children WHERE job_id = ?1 AND name = ?3 AND child_id > ?4 \
     ORDER BY +child_id LIMIT ?5) ORDER BY child_id"
);
/// The first two statements delete a step and the links to its children. The third reopens a step.
const RESET: [&str; 3] = [
    "DELETE FROM esker_job_steps WHERE job_id = ?1 AND name = ?2",
    "DELETE FROM esker_job_children WHERE job_id = ?1 AND name = ?2",
    concat!(reopen!(), " job_id = ?1 AND name = ?2"),
];
/// Counts a step's children that are done, dead, cancelled and unfinished.
const CHILDREN: &str = "SELECT count(*) FILTER (WHERE ended = 'done'), count(*) FILTER (WHERE ended = 'dead'), \
     count(*) FILTER (WHERE ended = 'cancelled'), count(*) - count(ended) FROM esker_job_children WHERE job_id = ?1 AND name = ?2";

/// The statements of a call, in order. The first statement that returns a row ends the call, and that row is
/// the reply.
pub(crate) fn statements(call: &StepCall) -> &'static [&'static str] {
    match call.action {
        StepAction::Read => &[READ],
        StepAction::Save(..) | StepAction::Spawn(_) => &[LOCK, NEEDS_CLAIM, READ, INSERT, STORED],
        StepAction::Adopt(_) => &[ADOPT, INHERITED_KEY, STORED],
        StepAction::Signal(_) => &[LOCK, IS_TOO_LATE, SIGNAL, STORED],
        StepAction::Wait(..) => &[LOCK, NEEDS_CLAIM, SET_DEADLINE, STORE_ANSWER, NUMBER_ANSWER, READ],
        StepAction::Sleep(_) => &[
            LOCK,
            NEEDS_CLAIM,
            SLEEP,
            REJOIN_TENANT,
            WAKE_JOB,
            WAKE_QUEUE,
            STORED,
        ],
        StepAction::Send(_) => &[LOCK, IS_GONE, SEND, STORED],
        StepAction::Reopen(_) => &[LOCK, NEEDS_CLAIM, REOPEN, STORED],
        StepAction::MarkUnreadable(_) => &[LOCK, NEEDS_CLAIM, MARK_UNREADABLE, STORED],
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

pub(crate) fn job_exists(conn: &Connection, job: i64) -> Result<bool, Error> {
    Ok(conn
        .prepare_cached(JOB_EXISTS)?
        .query_one([job], |row| row.get(0))?)
}

/// Returns the steps of a job whose names come after `after`. `Budget` ends the page after a few megabytes of values.
pub(crate) fn page(conn: &Connection, queue: &Name, job: i64, after: &str) -> Result<Vec<Step>, Error> {
    let mut find = conn.prepare_cached(PAGE)?;
    let steps = find.query_map(params![job, find_queue(conn, queue)?, after], |row| {
        let mut step = Step::default();
        step.name = row.get(0)?;
        step.created_at = row.get(1)?;
        step.value = row.get::<_, Option<Vec<u8>>>(2)?.map(Payload::new);
        step.deadline = row.get(3)?;
        step.answered_at = row.get(5)?;
        step.begin_order = row.get(6)?;
        step.answer_order = row.get(7)?;
        step.signal_order = row.get(8)?;
        step.timer = Timer::named(row.get_ref(9)?.as_str_or_null()?);
        step.is_unreadable = row.get(10)?;

        let has_children: bool = row.get(4)?;
        if has_children {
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

/// Returns up to `limit` of the child jobs that a step has spawned, with ids greater than `after`, in order.
pub(crate) fn children(
    conn: &Connection,
    queue: &Name,
    (job, step): (i64, &Name),
    after: i64,
    limit: usize,
) -> Result<Vec<Child>, Error> {
    let mut find = conn.prepare_cached(CHILD_PAGE)?;
    let asked = params![
        job,
        find_queue(conn, queue)?,
        step.as_str(),
        after,
        i64::try_from(limit).unwrap_or(i64::MAX)
    ];
    let children = find.query_map(asked, |row| {
        Ok(Child::stored(
            row.get(0)?,
            row.get(1)?,
            row.get_ref(2)?.as_str_or_null()?,
            row.get(3)?,
        ))
    })?;

    let bytes = |child: &rusqlite::Result<Child>| {
        child
            .iter()
            .flat_map(|child| &child.result)
            .map(|result| result.as_bytes().len())
            .sum()
    };
    Ok(Budget::new(limit)
        .take(children, bytes)
        .collect::<rusqlite::Result<_>>()?)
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
