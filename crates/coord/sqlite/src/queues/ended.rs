//! What remains of jobs that have ended: the serial keys of dead ones (CJ-64), and the notes about removed ones (CJ-63).

use esker_coord_api::{AbsenceReason, BlockedKeys};
use rusqlite::Connection;

use crate::Error;

const ABSENCE: &str = "SELECT last_id, EXISTS (SELECT 1 FROM esker_removed_jobs WHERE job_id = ?1 AND was_cancelled), \
     ?1 <= unknown_up_to OR EXISTS (SELECT 1 FROM esker_removed_jobs WHERE job_id = ?1) \
     OR EXISTS (SELECT 1 FROM esker_job_status WHERE id = ?1) FROM esker_job_ids";
/// SQLite takes `serial_key` from the row that has the minimum.
const BLOCKED_KEYS: &str = "SELECT name, count(*), min(d.id), serial_key FROM esker_dead_jobs d INDEXED BY esker_dead_jobs_holding \
     CROSS JOIN esker_queues q ON q.id = queue_id WHERE holds_key GROUP BY name ORDER BY name";

pub(crate) fn absence(conn: &Connection, id: i64) -> Result<AbsenceReason, Error> {
    let mut select = conn.prepare_cached(ABSENCE)?;
    Ok(select.query_one([id], |row| {
        Ok(AbsenceReason::of(id, row.get(0)?, row.get(1)?, row.get(2)?))
    })?)
}

pub(crate) fn blocked_keys(conn: &Connection) -> Result<Vec<BlockedKeys>, Error> {
    let mut select = conn.prepare_cached(BLOCKED_KEYS)?;
    let queues = select.query_map([], |row| {
        Ok(BlockedKeys {
            queue: row.get(0)?,
            count: row.get(1)?,
            job: row.get(2)?,
            key: row.get(3)?,
        })
    })?;
    Ok(queues.collect::<rusqlite::Result<_>>()?)
}
