//! A worker's maintenance: it deletes what a queue no longer keeps, and records the queue's activity (CQ-17).
//!
//! A queue's settings say how long it keeps done jobs, dead jobs and the changes in its journal. A dead job may have a
//! retention of its own (`delete_at`), which takes precedence. Pruning also sweeps the queue's expired idempotency
//! keys.
//!
//! Activity is counted by minute, in a ring of `ACTIVITY_MINUTES` rows for each queue. A minute's *slot* is its
//! position in that ring.

use std::collections::BTreeSet;

use esker_coord_api::{
    ACTIVITY_MINUTES, Activity, ActivityByQueue, DEFAULT_KEEP_DONE_S, MAX_PRUNED, Name, NextTime,
    next_pruning,
};
use rusqlite::{Connection, params};

use crate::{
    Error,
    queues::{idempotency, jobs::find_queue, settings},
};

// The next four statements select rows of the queue `?1`: each row's key, and whether the row is *old*, which means
// that its time is at most `?2`. Only `OLD_CHANGES` also selects rows that are not old.
pub(crate) const OLD_DONE: &str =
    "SELECT id, true FROM esker_done_jobs WHERE queue_id = ?1 AND done_at <= ?2";
pub(crate) const OLD_DEAD: &str = "SELECT id, true FROM esker_dead_jobs INDEXED BY esker_dead_jobs_age \
     WHERE queue_id = ?1 AND delete_at IS NULL AND died_at <= ?2";
pub(crate) const PAST_OWN_RETENTION: &str =
    "SELECT id, true FROM esker_dead_jobs WHERE queue_id = ?1 AND delete_at <= ?2";
/// A journal is trimmed only up to the first change that is not old.
///
/// The journal's stream is one range of event keys. In SQL, `+` binds tighter than `<<`.
pub(crate) const OLD_CHANGES: &str = "SELECT stream_and_offset, created_at <= ?2 FROM esker_queues q \
     CROSS JOIN esker_streams s ON s.name = '__alkstore_journal:' || q.name \
     CROSS JOIN esker_stream_events ON stream_and_offset > s.id << 40 AND stream_and_offset < s.id + 1 << 40 \
     WHERE q.id = ?1 ORDER BY stream_and_offset";

const DELETE_DONE: &str = "DELETE FROM esker_done_jobs WHERE id = ?1";
const DELETE_DEAD: &str = "DELETE FROM esker_dead_jobs WHERE id = ?1";
const DELETE_CHANGE: &str = "DELETE FROM esker_stream_events WHERE stream_and_offset = ?1";

/// Adds to the counters of the queue named `?1` for the minute `?2`, in a ring of `?3` slots. `?4` to `?6` are the done
/// jobs, the failures and the longest wait. If the slot holds another minute, its counters restart from 0.
const ADD_ACTIVITY: &str = "INSERT INTO esker_queue_activity SELECT id, ?2 % ?3, ?2, ?4, ?5, ?6 FROM esker_queues WHERE name = ?1 \
     ON CONFLICT DO UPDATE SET minute = ?2, done = iif(minute = ?2, done, 0) + ?4, failed = iif(minute = ?2, failed, 0) + ?5, \
     longest_wait_s = max(iif(minute = ?2, longest_wait_s, 0), ?6)";
/// Reads `?1` minutes up to the minute `?2`, from rings of `?3` slots, for the queues named `?4` to `?5`.
///
/// It looks up each minute by its slot, so that reading an hour does not cost as much as reading a day.
const RECENT_ACTIVITY: &str = "WITH RECURSIVE minutes (ago) AS \
     (SELECT 0 UNION ALL SELECT ago + 1 FROM minutes WHERE ago + 1 < ?1) \
     SELECT q.name, ago, a.done, a.failed, a.longest_wait_s FROM esker_queues q CROSS JOIN minutes \
     CROSS JOIN esker_queue_activity a ON a.queue_id = q.id AND a.slot = (?2 - ago) % ?3 \
     WHERE q.name BETWEEN ?4 AND ?5 AND a.minute = ?2 - ago ORDER BY a.minute";

/// Up to `most` keys of each kind that the queue no longer keeps, with the statement that deletes one.
fn find_old(
    conn: &Connection,
    queue: &Name,
    most: usize,
    now: i64,
) -> Result<Vec<(&'static str, Vec<i64>)>, Error> {
    let Some(id) = find_queue(conn, queue)? else {
        return Ok(Vec::new());
    };

    let settings = settings::gate(conn, id)?.settings;
    let ago = |seconds: Option<i64>| seconds.map(|seconds| now.saturating_sub(seconds));
    // Each kind has the time up to which its rows are old, or `None` to delete none.
    // Without `keep_dead_s`, no dead job is pruned, not even one that is past its own retention.
    let kinds = [
        (
            OLD_DONE,
            DELETE_DONE,
            ago(settings.keep_done_s.or(Some(DEFAULT_KEEP_DONE_S))),
        ),
        (OLD_DEAD, DELETE_DEAD, ago(settings.keep_dead_s)),
        (
            PAST_OWN_RETENTION,
            DELETE_DEAD,
            settings.keep_dead_s.and(Some(now)),
        ),
        (OLD_CHANGES, DELETE_CHANGE, ago(settings.keep_journal_s)),
    ];

    let mut old = Vec::new();
    for (select, delete, until) in kinds {
        let Some(until) = until else { continue };
        let mut select = conn.prepare_cached(select)?;
        // A row that is not old yields `None`, at which `map_while` stops.
        let keys = select.query_map([id, until], |row| {
            Ok(row.get::<_, bool>(1)?.then_some(row.get(0)?))
        })?;
        old.push((
            delete,
            keys.map_while(Result::transpose)
                .take(most)
                .collect::<Result<_, _>>()?,
        ));
    }
    Ok(old)
}

/// Returns the time of the next `prune`, or `None` if there is something to prune now. This needs no write lock.
pub(crate) fn next_if_nothing_old(
    conn: &Connection,
    queue: &Name,
    now: i64,
) -> Result<Option<NextTime>, Error> {
    let is_tidy = find_old(conn, queue, 1, now)?
        .iter()
        .all(|(_, keys)| keys.is_empty())
        && !idempotency::is_sweep_due(conn, queue, now)?;
    // 0 is the number of deleted rows, which gives the usual pause.
    Ok(is_tidy.then(|| next_pruning(0, now)))
}

/// Deletes up to [`MAX_PRUNED`] old rows of each kind, and returns the time of the next call.
pub(crate) fn prune(conn: &Connection, queue: &Name, now: i64) -> Result<NextTime, Error> {
    // The largest count of one kind tells `next_pruning` whether rows may be left.
    let mut most = 0;
    for (delete, keys) in find_old(conn, queue, MAX_PRUNED, now)? {
        let mut delete = conn.prepare_cached(delete)?;
        most = most.max(keys.len());
        for key in keys {
            delete.execute([key])?;
        }
    }

    most = most.max(idempotency::sweep(conn, queue, now)?);
    Ok(next_pruning(most, now))
}

/// Adds to the counters of the current minute. The minutes form a ring, so a slot's older minute is overwritten.
pub(crate) fn add_activity(
    conn: &Connection,
    queue: &Name,
    activity: Activity,
    now: i64,
) -> Result<(), Error> {
    let Activity {
        done,
        failed,
        longest_wait_s,
        ..
    } = activity;

    conn.execute(
        ADD_ACTIVITY,
        params![
            queue.as_str(),
            now.div_euclid(60),
            ACTIVITY_MINUTES,
            done,
            failed,
            longest_wait_s
        ],
    )?;
    Ok(())
}

/// Returns each queue's activity in the last `minutes` minutes, oldest first. Each entry has its age in minutes.
pub(crate) fn recent_activity(
    conn: &Connection,
    queues: &[Name],
    minutes: i64,
    now: i64,
) -> Result<ActivityByQueue, Error> {
    // The statement reads all queues from the first name to the last, and the unwanted ones are dropped afterwards.
    // Callers ask for one queue or for all, so those are few.
    let wanted: BTreeSet<&str> = queues.iter().map(Name::as_str).collect();
    let mut statement = conn.prepare_cached(RECENT_ACTIVITY)?;
    let mut rows = statement.query((
        minutes,
        now.div_euclid(60),
        ACTIVITY_MINUTES,
        wanted.first(),
        wanted.last(),
    ))?;

    let mut found = ActivityByQueue::new();
    while let Some(row) = rows.next()? {
        let activity = Activity::new(row.get(2)?, row.get(3)?, row.get(4)?);
        found
            .entry(row.get(0)?)
            .or_default()
            .push((row.get(1)?, activity));
    }
    found.retain(|queue, _| wanted.contains(queue.as_str()));
    Ok(found)
}
