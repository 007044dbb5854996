//! The inspection of the store (CI-01). It reads indexes only, so it stays fast beside many jobs.
//!
//! The index of claimable jobs is ordered by priority and then by start time, so the counts take one range for each
//! priority.

use esker_coord_api::{
    ConsumerInspection, Inspection, JobCounting, LockInspection, QueueInspection, ScheduleInspection,
    StreamInspection,
};
use rusqlite::{Connection, OptionalExtension, params};

use crate::{
    Error,
    queues::{
        claims,
        state::{claimable, state},
    },
    streams::{consumer_status::StreamCounters, event_key},
};

pub(crate) const QUEUES: &str = "SELECT id, name FROM esker_queues ORDER BY name";
/// The due jobs of one priority, with those whose claim has expired.
pub(crate) const READY: &str = concat!(
    "SELECT count(*) FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND run_at <= ?3"
);
/// The claimable jobs of one priority that are not due yet.
pub(crate) const SCHEDULED: &str = concat!(
    "SELECT count(*) FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND run_at > ?3"
);
/// The first due job of one priority, without those whose claim has expired.
pub(crate) const OLDEST: &str = concat!(
    "SELECT run_at FROM esker_jobs INDEXED BY esker_jobs_claimable WHERE queue_id = ?1 AND ",
    claimable!(),
    " AND priority = ?2 AND run_at <= ?3 AND claim_expires_at IS NULL ORDER BY run_at LIMIT 1"
);
/// Of the jobs that wait for a place of their serial key or tenant: the number that are due, the number that are not,
/// and the earliest start time.
pub(crate) const WAITING: &str = "SELECT count(*) FILTER (WHERE run_at <= ?2), count(*) FILTER (WHERE run_at > ?2), \
     min(run_at) FROM esker_job_keys INDEXED BY esker_job_keys_waiting WHERE queue_id = ?1 AND (waits = 1 OR tenant_waits = 1)";
/// The jobs that have a claim, even an expired one.
pub(crate) const RUNNING: &str = "SELECT count(*) FROM esker_jobs INDEXED BY esker_jobs_claimed \
     WHERE queue_id = ?1 AND claim_expires_at IS NOT NULL";
/// The jobs with an expired claim that [`READY`] counts, and those that [`SCHEDULED`] counts after the clock was set
/// back.
pub(crate) const EXPIRED_CLAIMS: &str = concat!(
    "SELECT count(*) FILTER (WHERE run_at <= ?2), count(*) FILTER (WHERE run_at > ?2) \
     FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(ExpiredClaim),
    " AND claim_expires_at IS NOT NULL"
);
pub(crate) const DEAD: &str = "SELECT count(*) FROM esker_dead_jobs WHERE queue_id = ?1";
/// A page of the streams that have ever had an event. A deleted stream keeps its row, and is listed only if it has
/// consumers or events again.
pub(crate) const STREAMS: &str = "SELECT id, name, last_offset, resumed_at FROM esker_streams \
     WHERE name >= ?1 AND last_offset > 0 AND (NOT EXISTS (SELECT 1 FROM esker_deleted_streams WHERE stream_id = id) \
        OR EXISTS (SELECT 1 FROM esker_consumers WHERE stream_id = id) \
        OR EXISTS (SELECT 1 FROM esker_stream_events \
            WHERE stream_and_offset BETWEEN id << 40 AND (id << 40 | last_offset))) \
     ORDER BY name LIMIT ?2";
/// The key of the oldest event in a range of keys.
pub(crate) const FIRST: &str = "SELECT stream_and_offset FROM esker_stream_events \
     WHERE stream_and_offset > ?1 AND stream_and_offset <= ?2 ORDER BY stream_and_offset LIMIT 1";
pub(crate) const CONSUMERS: &str =
    "SELECT consumer, saved_offset FROM esker_consumers WHERE stream_id = ?1 ORDER BY consumer";
/// The locks that are held at the time `?1`.
const LOCKS: &str = "SELECT name, owner, fence, expires_at FROM esker_locks INDEXED BY esker_locks_held \
     WHERE owner IS NOT NULL AND expires_at > ?1 ORDER BY name";
pub(crate) const SCHEDULES: &str = "SELECT name, spec, queue, next_at FROM esker_schedules ORDER BY name";

/// Inspects the whole store, with all streams and the counts of jobs.
pub(crate) fn inspect(conn: &Connection, now: i64) -> Result<Inspection, Error> {
    Ok(Inspection {
        streams: streams(conn, "", u32::MAX)?,
        schedules: schedules(conn)?,
        ..outline(conn, JobCounting::Required, now)?
    })
}

/// Like `inspect`, without the streams and schedules. If counting is optional, the queues have only their names.
pub(crate) fn outline(conn: &Connection, counting: JobCounting, now: i64) -> Result<Inspection, Error> {
    Ok(Inspection {
        queues: if counting == JobCounting::Required {
            queues(conn, now)?
        } else {
            queue_names(conn)?
        },
        locks: locks(conn, now)?,
        ..Inspection::default()
    })
}

fn queue_names(conn: &Connection) -> Result<Vec<QueueInspection>, Error> {
    let mut all = conn.prepare_cached(QUEUES)?;
    let queues = all.query_map([], |row| {
        Ok(QueueInspection {
            name: row.get(1)?,
            ..QueueInspection::default()
        })
    })?;
    Ok(queues.collect::<Result<_, _>>()?)
}

/// Returns each queue with its numbers of jobs, and the age of its oldest ready job.
fn queues(conn: &Connection, now: i64) -> Result<Vec<QueueInspection>, Error> {
    let mut all = conn.prepare_cached(QUEUES)?;
    let mut rows = all.query([])?;
    let mut queues = Vec::new();
    while let Some(row) = rows.next()? {
        let id: i64 = row.get(0)?;
        let mut queue = QueueInspection {
            name: row.get(1)?,
            ..QueueInspection::default()
        };

        let mut oldest: Option<i64> = None;
        let mut next = claims::first_priority(conn, id)?;
        while let Some(priority) = next {
            let due = params![id, priority, now];
            queue.ready += count(conn, READY, due)?;
            queue.scheduled += count(conn, SCHEDULED, due)?;
            let since = conn
                .prepare_cached(OLDEST)?
                .query_one(due, |row| row.get(0))
                .optional()?;
            oldest = oldest.into_iter().chain(since).min();
            next = claims::next_priority(conn, id, priority)?;
        }

        // A job whose claim has expired counts as running. It is also claimable, so the loop above has counted it, and
        // it must be subtracted.
        let (ready, scheduled): (u64, u64) = conn
            .prepare_cached(EXPIRED_CLAIMS)?
            .query_one([id, now], |row| Ok((row.get(0)?, row.get(1)?)))?;
        queue.ready -= ready;
        queue.scheduled -= scheduled;

        // Jobs that wait for a place are not in the index of claimable jobs, so add them.
        let (ready, scheduled, since): (u64, u64, Option<i64>) = conn
            .prepare_cached(WAITING)?
            .query_one([id, now], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
        queue.ready += ready;
        queue.scheduled += scheduled;
        oldest = oldest
            .into_iter()
            .chain(since.filter(|since| *since <= now))
            .min();

        queue.oldest_ready_s = oldest.map(|since| now.saturating_sub(since));
        queue.running = count(conn, RUNNING, [id])?;
        queue.dead = count(conn, DEAD, [id])?;
        queues.push(queue);
    }
    Ok(queues)
}

/// Returns up to `limit` streams, from a name on.
pub(crate) fn streams(
    conn: &Connection,
    first_name: &str,
    limit: u32,
) -> Result<Vec<StreamInspection>, Error> {
    let mut page = conn.prepare_cached(STREAMS)?;
    let mut rows = page.query(params![first_name, limit])?;
    let mut streams = Vec::new();
    while let Some(row) = rows.next()? {
        let id: i64 = row.get(0)?;
        let last: i64 = row.get(2)?;
        // `event_key` clamps the offset, so the two keys span the whole stream.
        let first = conn
            .prepare_cached(FIRST)?
            .query_one([event_key(id, 0), event_key(id, i64::MAX)], |row| {
                row.get::<_, i64>(0)
            })
            .optional()?;

        let counters = StreamCounters {
            id,
            last_offset: last,
            resumed_at: row.get(3)?,
        };
        let consumers = conn
            .prepare_cached(CONSUMERS)?
            .query_map([id], |row| {
                let offset = row.get(1)?;
                Ok(ConsumerInspection {
                    name: row.get(0)?,
                    offset,
                    lag: counters.lag_after(conn, offset)?,
                })
            })?
            .collect::<rusqlite::Result<_>>()?;

        streams.push(StreamInspection {
            name: row.get(1)?,
            // Convert the key of the oldest event to its offset.
            first: first.map(|found| found - event_key(id, 0)),
            last,
            consumers,
        });
    }
    Ok(streams)
}

fn locks(conn: &Connection, now: i64) -> Result<Vec<LockInspection>, Error> {
    let mut held = conn.prepare_cached(LOCKS)?;
    let locks = held.query_map([now], |row| {
        Ok(LockInspection {
            name: row.get(0)?,
            owner: row.get(1)?,
            fence: row.get(2)?,
            expires_in_s: row.get::<_, i64>(3)?.saturating_sub(now),
        })
    })?;
    Ok(locks.collect::<rusqlite::Result<_>>()?)
}

fn schedules(conn: &Connection) -> Result<Vec<ScheduleInspection>, Error> {
    let mut all = conn.prepare_cached(SCHEDULES)?;
    let schedules = all.query_map([], |row| {
        Ok(ScheduleInspection {
            name: row.get(0)?,
            spec: row.get(1)?,
            queue: row.get(2)?,
            next: row.get(3)?,
        })
    })?;
    Ok(schedules.collect::<rusqlite::Result<_>>()?)
}

fn count(conn: &Connection, sql: &str, params: impl rusqlite::Params) -> rusqlite::Result<u64> {
    conn.prepare_cached(sql)?.query_one(params, |row| row.get(0))
}
