//! Finds and repairs counters that are below a number in use (DB-33).
//!
//! The store has one counter for job ids, and one for the offsets of each stream. A counter that lags would assign a
//! number a second time.

use esker_coord_api::LaggingCounter;
use rusqlite::Connection;

use crate::{Error, streams::MAX_OFFSET};

/// Selects the kind, the stream, the value and the greatest used number of each lagging counter.
///
/// `?1` is the mask for the offset in an event's key.
const LAGGING: &str = "SELECT * FROM (\
    SELECT 'job ids', NULL, last_id AS value, (SELECT max(id) FROM (\
        SELECT max(id) AS id FROM esker_jobs UNION ALL SELECT max(id) FROM esker_dead_jobs \
        UNION ALL SELECT max(id) FROM esker_done_jobs UNION ALL SELECT max(job_id) FROM esker_job_steps \
        UNION ALL SELECT max(child_id) FROM esker_job_children \
        UNION ALL SELECT max(job_id) FROM esker_job_reports)) AS used FROM esker_job_ids \
    UNION ALL SELECT 'offsets', name, last_offset, (\
        SELECT max(stream_and_offset) & ?1 FROM esker_stream_events \
        WHERE stream_and_offset BETWEEN s.id << 40 AND (s.id << 40) + ?1) FROM esker_streams s\
    ) WHERE value < used";

const SET_OFFSET: &str = "UPDATE esker_streams SET last_offset = ?1 WHERE name = ?2";
const SET_JOB_ID: &str = "UPDATE esker_job_ids SET last_id = ?1";

pub(crate) fn lagging(connection: &Connection) -> Result<Vec<LaggingCounter>, Error> {
    let mut statement = connection.prepare(LAGGING)?;
    let counters = statement.query_map([MAX_OFFSET], |row| {
        Ok(LaggingCounter {
            name: row.get(0)?,
            stream: row.get(1)?,
            value: row.get(2)?,
            used: row.get(3)?,
        })
    })?;
    Ok(counters.collect::<Result<_, _>>()?)
}

/// Moves the lagging counters forward, and returns them as they were.
pub(crate) fn repair(connection: &Connection) -> Result<Vec<LaggingCounter>, Error> {
    let counters = lagging(connection)?;
    for counter in &counters {
        match &counter.stream {
            Some(stream) => connection.execute(SET_OFFSET, (counter.used, stream))?,
            None => connection.execute(SET_JOB_ID, [counter.used])?,
        };
    }
    Ok(counters)
}
