//! Bulk operations in slices (CX-16). Selecting and measuring are reads, which take no write lock.
//!
//! The caller selects the jobs or events, measures the rows and bytes of each, and then changes them slice by slice.

use std::ops::RangeInclusive;

use esker_coord_api::{
    BoxFuture, BulkAction, DeathCheck, ItemSize, JobSlice, Name, Result, SliceCounts, SliceEngine,
    StreamEngine as _, channels,
};
use rusqlite::{Connection, OptionalExtension, Params, Row};

use super::details::ALL_DEAD;
use crate::{
    Error, Savepoint, SqliteEngine,
    queues::{
        dead,
        dying::move_if_dead,
        jobs::{find_queue, live_jobs_without_payload, read_live},
        state::{State, state},
    },
    streams::{self, event_key},
    worker::maintenance::PAST_OWN_RETENTION,
};

/// Selects a queue's jobs in the state `?2` that have expired by the time `?3`.
pub(crate) const EXPIRED: &str = "SELECT id FROM esker_jobs INDEXED BY esker_jobs_expiring \
     WHERE queue_id = ?1 AND state = ?2 AND expires_at <= ?3";
/// Selects a queue's jobs whose last attempt has timed out: the worker's claim on them expired before the time `?2`.
pub(crate) const OUT_OF_ATTEMPTS: &str = concat!(
    "SELECT id FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state = ",
    state!(FinalAttempt),
    " AND claim_expires_at < ?2"
);

/// Selects a job's id, its number of saved workflow steps and child jobs, and its size in bytes. `is_part` is 1 for the
/// rows of steps and children. `length` does not load a blob.
const JOB_SIZE: &str = "SELECT ?1, ifnull(sum(is_part), 0), ifnull(sum(bytes), 0) FROM ( \
     SELECT 1 AS is_part, length(value) AS bytes FROM esker_job_steps WHERE job_id = ?1 \
     UNION ALL SELECT 1, length(result) FROM esker_job_children WHERE job_id = ?1 \
     UNION ALL SELECT 0, length(payload) FROM esker_job_payloads WHERE job_id = ?1 \
     UNION ALL SELECT 0, ifnull(length(payload), 0) + ifnull(length(CAST(last_error AS BLOB)), 0) \
        FROM esker_jobs WHERE id = ?1 \
     UNION ALL SELECT 0, length(payload) + length(CAST(last_error AS BLOB)) \
        FROM esker_dead_jobs WHERE id = ?1)";
/// Selects the larger of a job's two concurrency limits, those of its serial key and its tenant. Making the job dead or
/// pending reads that many other jobs. The result has no row for a job without keys.
const KEY_LIMIT: &str = "SELECT max(ifnull(serial_limit, 0), ifnull(tenant_limit, 0)) \
     FROM esker_job_keys WHERE job_id = ?1 \
     UNION ALL SELECT max(ifnull(serial_limit, 0), ifnull(options ->> 'tenant_limit', 0)) \
     FROM esker_dead_jobs WHERE id = ?1 AND coalesce(unique_key, serial_key, tenant) NOT NULL";
/// The least cost, in rows, of a job with a key. The triggers for keys make it costly, whatever its limit is.
const MIN_ROWS_FOR_KEYS: u64 = 100;
/// The greatest such cost. A higher limit is seldom reached, and would give each job a commit of its own.
const MAX_ROWS_FOR_KEYS: u64 = 500;

/// Selects one live job, without its payload.
pub(crate) const LIVE: &str = live_jobs_without_payload!("WHERE id = ?1 AND queue_id = ?2");
/// Deletes a dead job if its own retention has ended by the time `?3`.
pub(crate) const DELETE_IF_OLD: &str =
    "DELETE FROM esker_dead_jobs WHERE id = ?1 AND queue_id = ?2 AND delete_at <= ?3";
pub(crate) const COUNT_DEAD: &str =
    "SELECT count(*) FROM esker_dead_jobs WHERE queue_id = ?1 AND id BETWEEN ?2 AND ?3";

/// Selects the offset, the number of rows (always 1) and the bytes of each event. `?1` is the event key of offset 0.
pub(crate) const EVENT_SIZES: &str = "SELECT stream_and_offset - ?1, 1, length(payload) \
     FROM esker_stream_events WHERE stream_and_offset > ?2 AND stream_and_offset <= ?3 \
     ORDER BY stream_and_offset LIMIT ?4";

impl SliceEngine for SqliteEngine {
    fn has_single_writer(&self) -> bool {
        true
    }

    fn select_jobs(&self, queue: Name, action: BulkAction) -> BoxFuture<'_, Result<(Vec<i64>, i64)>> {
        self.read_at(move |snapshot, now| Ok((select(snapshot.connection(), &queue, action, now)?, now)))
    }

    fn job_sizes(&self, action: BulkAction, ids: Vec<i64>) -> BoxFuture<'_, Result<Vec<ItemSize>>> {
        self.read_at(move |snapshot, _| {
            let conn = snapshot.connection();
            ids.iter().map(|id| job_size(conn, action, *id)).collect()
        })
    }

    fn change_jobs(&self, slice: JobSlice) -> BoxFuture<'_, Result<SliceCounts>> {
        self.write_alone_at(move |tx, now| change(tx, &slice, now))
    }

    fn event_sizes(
        &self,
        stream: Name,
        after: i64,
        horizon: i64,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ItemSize>>> {
        self.read_at(move |snapshot, _| {
            let conn = snapshot.connection();
            let Some(id) = streams::find(conn, &stream)? else {
                return Ok(Vec::new());
            };

            let values = (
                event_key(id, 0),
                event_key(id, after),
                event_key(id, horizon),
                limit,
            );
            let mut statement = conn.prepare_cached(EVENT_SIZES)?;
            let sizes = statement.query_map(values, read_size)?;
            Ok(sizes.collect::<rusqlite::Result<_>>()?)
        })
    }

    fn trim_slice(&self, stream: Name, offsets: RangeInclusive<i64>) -> BoxFuture<'_, Result<u64>> {
        self.trim_to(stream, *offsets.end())
    }

    fn trim_consumed_slice(
        &self,
        stream: Name,
        offsets: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<(u64, i64)>> {
        // Never trim beyond the slowest consumer. Its offset is returned with the number of deleted events.
        self.write_at(move |tx, _| {
            let consumed = streams::consumers::lowest_offset(tx.connection(), &stream)?;
            let deleted = streams::trim_to(tx.connection(), &stream, consumed.min(*offsets.end()))?;
            Ok((deleted, consumed))
        })
    }
}

/// Returns the ids of the jobs to which an action applies.
fn select(conn: &Connection, queue: &Name, action: BulkAction, now: i64) -> Result<Vec<i64>, Error> {
    let Some(queue) = find_queue(conn, queue)? else {
        return Ok(Vec::new());
    };
    if action != BulkAction::Sweep {
        return Ok(read_ids(conn, ALL_DEAD, [queue])?);
    }

    // A sweep selects the dead jobs to delete, and then the live jobs to make dead.
    let mut ids = read_ids(conn, PAST_OWN_RETENTION, [queue, now])?;
    ids.extend(read_ids(conn, OUT_OF_ATTEMPTS, [queue, now])?);
    for state in State::ALL {
        ids.extend(read_ids(conn, EXPIRED, (queue, state.text(), now))?);
    }
    Ok(ids)
}

fn read_ids(conn: &Connection, sql: &str, values: impl Params) -> rusqlite::Result<Vec<i64>> {
    conn.prepare_cached(sql)?
        .query_map(values, |row| row.get(0))?
        .collect()
}

/// Estimates the cost of applying an action to one job.
fn job_size(conn: &Connection, action: BulkAction, id: i64) -> Result<ItemSize, Error> {
    let mut size = conn.prepare_cached(JOB_SIZE)?.query_one([id], read_size)?;

    if action != BulkAction::Purge {
        let mut statement = conn.prepare_cached(KEY_LIMIT)?;
        let limit: Option<u64> = statement.query_row([id], |row| row.get(0)).optional()?;
        size.rows += limit.map_or(0, |limit| limit.clamp(MIN_ROWS_FOR_KEYS, MAX_ROWS_FOR_KEYS));
    }
    Ok(size)
}

fn read_size(row: &Row<'_>) -> rusqlite::Result<ItemSize> {
    Ok(ItemSize {
        key: row.get(0)?,
        rows: row.get(1)?,
        bytes: row.get(2)?,
    })
}

/// Applies the action to one slice. A redriven job counts as `blocked` if it stays dead, because another job has its
/// unique key.
fn change(tx: &mut Savepoint<'_>, slice: &JobSlice, now: i64) -> Result<SliceCounts, Error> {
    let mut counts = SliceCounts::default();
    let Some(queue) = find_queue(tx.connection(), &slice.queue)? else {
        return Ok(counts);
    };

    // Handle consecutive ids as one range. A range must have no gap, because a job in the gap may have died since the
    // selection.
    let ranges = slice.ids.chunk_by(|id, next| id + 1 == *next);
    for ids in ranges.map(|range| range[0]..=range[range.len() - 1]) {
        match slice.action {
            BulkAction::Redrive => {
                // `None` resets no workflow step. All redriven jobs get the time of the selection as their start, which
                // keeps them in order.
                counts.changed += dead::redrive(tx, &slice.queue, &ids, None, slice.selected_at)?;
                let mut count = tx.connection().prepare_cached(COUNT_DEAD)?;
                let still_dead: u64 = count.query_one((queue, ids.start(), ids.end()), |row| row.get(0))?;
                counts.blocked += still_dead;
            }
            BulkAction::Purge => counts.changed += dead::delete(tx.connection(), queue, &ids)?,
            BulkAction::Sweep => {
                for id in ids {
                    counts.changed += u64::from(sweep(tx.connection(), queue, &slice.queue, id, now)?);
                }
            }
        }
    }

    if slice.action == BulkAction::Sweep && counts.changed > 0 {
        // Workers must check whether they still hold their jobs, and whether other jobs can start.
        tx.wake(&channels::taken(&slice.queue));
        tx.wake(&channels::queue(&slice.queue));
    }
    Ok(counts)
}

/// Makes a job dead if it has expired or used all its attempts, and deletes it if it is dead and past its retention.
/// Returns `true` if this call has made it dead.
fn sweep(conn: &Connection, queue_id: i64, queue: &Name, id: i64, now: i64) -> rusqlite::Result<bool> {
    let live = conn
        .prepare_cached(LIVE)?
        .query_one([id, queue_id], |row| read_live(row, queue));
    let has_died = match live.optional()? {
        Some(job) => move_if_dead(conn, queue_id, &job, now, DeathCheck::AtSweep)?.is_some(),
        None => false,
    };

    conn.prepare_cached(DELETE_IF_OLD)?.execute([id, queue_id, now])?;
    Ok(has_died)
}
