//! Reads the steps and the children of a job, in pages (CP-12).

use esker_coord_api::{Budget, Child, Joined, Name, Payload, Step, Timer};
use rusqlite::{Connection, params};

use crate::{
    Error,
    queues::jobs::{find_queue, queue_id_of},
};

/// Selects the steps of job `?1` in queue `?2` whose names come after `?3`.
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
/// Counts a step's children that are done, dead, cancelled and unfinished.
const CHILDREN: &str = "SELECT count(*) FILTER (WHERE ended = 'done'), count(*) FILTER (WHERE ended = 'dead'), \
     count(*) FILTER (WHERE ended = 'cancelled'), count(*) - count(ended) FROM esker_job_children WHERE job_id = ?1 AND name = ?2";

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
