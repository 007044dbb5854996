//! The journals of queues (CJ-15). The triggers of `journal.sql` write them.
//!
//! A database file gets the triggers only when a queue first keeps a journal. A report goes to the journal, and to the
//! job's parent if it has one. Only a claim that is still valid may report.

use esker_coord_api::{Budget, Claim, Name, Payload, StreamEvent};
use rusqlite::{Connection, params};

use super::{claimed_jobs::with_claimed, jobs::find_or_add_queue};
use crate::{Error, Savepoint, streams::MAX_OFFSET};

const TRIGGERS: &str = crate::SCHEMA.optional_triggers;
const HAS_TRIGGERS: &str =
    "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'esker_jobs_begin_in_journal')";
/// Sets whether the queue `?1` keeps a journal, and writes nothing if it has that setting already.
const KEEP: &str =
    "UPDATE esker_queues SET keeps_journal = ?2 WHERE id = ?1 AND ifnull(keeps_journal, 0) <> ?2";
/// The journal's events of the job `?1` after the offset `?2`.
pub(crate) const CHANGES: &str = "SELECT stream_and_offset, created_at, payload FROM esker_stream_events \
     WHERE job_id = ?1 AND job_id IS NOT NULL AND stream_and_offset & 1099511627775 > ?2 ORDER BY stream_and_offset";
/// Appends the report `?2` to the journal, if the job `?1` is in one.
const REPORT: &str = "INSERT INTO esker_add_change (queue_id, job_id, change) SELECT queue_id, id, json_object('job', id, \
     'state', 'processing', 'attempts', attempts, 'worker', worker, 'error', last_error, 'report', json(?2)) \
     FROM esker_jobs WHERE id = ?1 AND in_journal";
/// Stores a child job's latest report, which its parent reads as the child's result. Other jobs have no such row.
const SET_RESULT: &str = "UPDATE esker_job_children SET result = ?2 WHERE child_id = ?1";
/// Stores a job's latest progress. The row outlives the job. The random number is its place in the order in which a
/// trigger checks the rows, to delete those whose jobs are gone.
const SET_PROGRESS: &str =
    "INSERT INTO esker_job_reports VALUES (?1, random(), ?2) ON CONFLICT DO UPDATE SET progress = ?2";
const HAS_READER: &str = "SELECT 1 FROM esker_jobs WHERE id = ?1 AND in_journal \
     UNION ALL SELECT 1 FROM esker_job_children WHERE child_id = ?1";

/// Turns the queue's journal on or off for new jobs.
pub(crate) fn keep(conn: &Connection, queue: &Name, keep: bool) -> Result<(), Error> {
    if keep {
        add_triggers(conn)?;
    }
    let queue = find_or_add_queue(conn, queue)?;
    conn.prepare_cached(KEEP)?.execute(params![queue, keep])?;
    Ok(())
}

/// Adds the triggers of journals, unless the file has them.
pub(crate) fn add_triggers(conn: &Connection) -> Result<(), Error> {
    if !has_triggers(conn)? {
        conn.execute_batch(TRIGGERS)?;
    }
    Ok(())
}

/// Returns one page of a job's events after the offset `after`. `journal` is the name of the journal's stream.
pub(crate) fn changes(
    conn: &Connection,
    journal: &Name,
    job: i64,
    after: i64,
) -> Result<Vec<StreamEvent>, Error> {
    if !has_triggers(conn)? {
        return Ok(Vec::new());
    }

    let mut find = conn.prepare_cached(CHANGES)?;
    let events = find.query_map([job, after], |row| {
        Ok(StreamEvent {
            offset: row.get::<_, i64>(0)? & MAX_OFFSET,
            stream: journal.clone(),
            key: None,
            payload: Payload::new(row.get::<_, Vec<u8>>(2)?),
            created_at: row.get(1)?,
        })
    })?;

    let bytes = |event: &rusqlite::Result<StreamEvent>| {
        event.as_ref().map_or(0, |event| event.payload.as_bytes().len())
    };
    // Only the size of the payloads limits the page.
    let mut budget = Budget::new(usize::MAX);
    Ok(budget.take(events, bytes).collect::<rusqlite::Result<_>>()?)
}

/// Adds a report to the journal, if the job is in one, and keeps it for the job's parent. Returns `false`, and writes
/// nothing, if the claim is no longer valid.
pub(crate) fn report(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    report: &str,
    now: i64,
) -> Result<bool, Error> {
    with_claimed(tx, queue, claim, now, |tx, _, job| {
        let conn = tx.connection();
        conn.prepare_cached(SET_RESULT)?
            .execute(params![job.id, report.as_bytes()])?;
        if has_triggers(conn)? {
            conn.prepare_cached(REPORT)?.execute(params![job.id, report])?;
        }
        Ok(())
    })
}

/// Like [`report`], and keeps the value as the job's progress (CJ-26).
pub(crate) fn report_progress(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claim: &Claim,
    progress: &str,
    now: i64,
) -> Result<bool, Error> {
    let is_valid = report(tx, queue, claim, progress, now)?;
    if is_valid {
        tx.connection()
            .prepare_cached(SET_PROGRESS)?
            .execute(params![claim.id, progress])?;
    }
    Ok(is_valid)
}

/// Returns whether a journal or a parent gets the reports of a job.
pub(crate) fn has_reader(conn: &Connection, job: i64) -> Result<bool, Error> {
    Ok(conn.prepare_cached(HAS_READER)?.exists([job])?)
}

fn has_triggers(conn: &Connection) -> rusqlite::Result<bool> {
    conn.prepare_cached(HAS_TRIGGERS)?.query_one([], |row| row.get(0))
}
