//! Schedules on SQLite (CD-*).
//!
//! To *fire* a schedule is to enqueue a job for each boundary that has passed. Only the process that holds the
//! scheduler's lock does that, which the lock's fence proves. Each change of a schedule wakes the holder, because it
//! may be sleeping until a later boundary.

mod engine;

use esker_coord_api::{
    Budget, CatchUp, CheckedJob, CheckedSchedule, Firing, JobExtras, JobKeys, MAX_FIRED, Name, NextTime,
    Payload, QueueOptions, ScheduleOptions, ScheduleQuery, Spec, Start, StoredSchedule, channels,
};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::{Error, Savepoint, locks, queues};

/// Returns a row if the schedule with the JSON `?1` may not replace the one that has its name (CD-09).
pub(crate) const IS_TAKEN: &str = "SELECT 'taken' FROM esker_schedules \
     WHERE name = ?1 ->> 'name' AND queue <> ?1 ->> 'queue' AND NOT ?1 ->> 'may_change_queue'";
pub(crate) const STORE: &str = "INSERT INTO esker_store_schedule VALUES (?1, unhex(?1 ->> 'payload'))";
pub(crate) const NEXT_AT: &str = "SELECT CAST(next_at AS TEXT) FROM esker_schedules WHERE name = ?1";
/// Returns a row if there was such a schedule.
pub(crate) const REMOVE: &str =
    "INSERT INTO esker_remove_schedule SELECT name FROM esker_schedules WHERE name = ?1 RETURNING name";
/// Selects schedules for `list`, from the name `?1` on. The arguments narrow the search.
macro_rules! page {
    ($narrower:literal) => {
        concat!(
            "SELECT name, spec, queue, payload, next_at, paused, options FROM esker_schedules WHERE ",
            $narrower,
            " AND name >= ?1 AND name < ?2 || x'ff' AND name <> ?3 AND paused = ifnull(?4, paused) ORDER BY name"
        )
    };
}
pub(crate) const PAGE: &str = page!("?5 IS NULL");
pub(crate) const PAGE_OF_QUEUE: &str = page!("queue = ?5");
/// The schedules that are due at the time `?1`. `longest_due` and `read` refer to these columns by position, from 0.
pub(crate) const DUE: &str = "SELECT id, next_at, name, spec, queue, priority, expires_s, max_attempts, \
     visibility_timeout_s, backoff_base_s, dead_letter_retention_s, payload, keys, options FROM esker_schedules \
     WHERE next_at <= ?1 AND NOT paused ORDER BY next_at, id";
pub(crate) const ADVANCE: &str = "UPDATE esker_schedules SET next_at = ?2 WHERE id = ?1";
pub(crate) const NEXT: &str = "SELECT name, next_at FROM esker_schedules WHERE NOT paused ORDER BY next_at";
const FIND: &str = "SELECT spec, next_at, paused FROM esker_schedules WHERE name = ?1";
const OPTIONS: &str = "SELECT options FROM esker_schedules WHERE name = ?1 AND options IS NOT NULL";
const SET_OPTIONS: &str = "UPDATE esker_schedules SET options = ?2 WHERE name = ?1";
const PAUSE: &str = "UPDATE esker_schedules SET paused = ?2, next_at = ?3 WHERE name = ?1";

/// Adds or changes a schedule, and returns its next boundary.
pub(crate) fn schedule(
    tx: &mut Savepoint<'_>,
    schedule: &CheckedSchedule,
    now: i64,
) -> Result<Option<i64>, Error> {
    let conn = tx.connection();
    let row = schedule.to_json(now);
    if conn.prepare_cached(IS_TAKEN)?.exists([&row])? {
        return Ok(None);
    }
    conn.prepare_cached(STORE)?.execute([&row])?;
    let mut find = conn.prepare_cached(FIND)?;
    Ok(Some(find.query_one([schedule.name.as_str()], |row| row.get(1))?))
}

/// Removes a schedule. Returns whether there was one with this name.
pub(crate) fn unschedule(tx: &mut Savepoint<'_>, name: &Name) -> Result<bool, Error> {
    let mut remove = tx.connection().prepare_cached(REMOVE)?;
    Ok(remove
        .query_one([name.as_str()], |_| Ok(()))
        .optional()?
        .is_some())
}

/// Returns a page of schedules (CD-11).
pub(crate) fn list(conn: &Connection, query: &ScheduleQuery) -> Result<Vec<StoredSchedule>, Error> {
    let queue = query.queue.as_ref().map(Name::as_str);
    let mut select = conn.prepare_cached(if queue.is_some() { PAGE_OF_QUEUE } else { PAGE })?;
    let values = params![
        query.first_name(),
        query.prefix,
        query.after,
        query.is_paused,
        queue
    ];
    let found = select.query_map(values, |row| {
        let (options, _) = ScheduleOptions::from_json(row.get_ref(6)?.as_str_or_null()?).unwrap_or_default();
        Ok(StoredSchedule {
            name: row.get(0)?,
            spec: row.get(1)?,
            queue: row.get(2)?,
            payload: Payload::new(row.get::<_, Vec<u8>>(3)?),
            next_at: row.get(4)?,
            is_paused: row.get(5)?,
            latest_only: options.latest_only,
            is_declared: !options.declared_by.is_empty(),
        })
    })?;

    let selected =
        found.filter(|one| !(query.is_run_time_only && one.as_ref().is_ok_and(|one| one.is_declared)));
    let bytes =
        |one: &rusqlite::Result<StoredSchedule>| one.as_ref().map_or(0, |one| one.payload.as_bytes().len());
    Ok(Budget::new(query.limit)
        .take(selected, bytes)
        .collect::<Result<_, _>>()?)
}

/// Records that an app's code no longer declares a schedule (CD-06). Several apps may declare the same one. If this
/// app was the last, removes the schedule and returns `true`.
pub(crate) fn retract(
    tx: &mut Savepoint<'_>,
    name: &Name,
    app: &str,
    declaration: Option<i64>,
) -> Result<bool, Error> {
    let conn = tx.connection();
    let options: Option<String> = conn
        .query_one(OPTIONS, [name.as_str()], |row| row.get(0))
        .optional()?;
    let (mut options, extras) = ScheduleOptions::from_json(options.as_deref()).unwrap_or_default();
    if !options.retract(app, declaration) {
        return Ok(false);
    }

    if options.declared_by.is_empty() {
        return unschedule(tx, name);
    }
    conn.execute(SET_OPTIONS, params![name.as_str(), options.to_json(&extras)])?;
    Ok(false)
}

/// Pauses or resumes a schedule. Returns whether there is one with this name (CD-04).
pub(crate) fn pause(tx: &mut Savepoint<'_>, name: &Name, paused: bool, now: i64) -> Result<bool, Error> {
    let conn = tx.connection();
    let found = conn
        .prepare_cached(FIND)?
        .query_one([name.as_str()], |row| <(String, i64, bool)>::try_from(row));
    let Some((spec, next, was_paused)) = found.optional()? else {
        return Ok(false);
    };

    // A resumed schedule skips the boundaries that passed while it was paused.
    let resumed = spec.parse::<Spec>().ok().filter(|_| was_paused && !paused);
    let next = resumed.map_or(next, |spec| spec.catch_up(next, now).next);
    conn.prepare_cached(PAUSE)?
        .execute(params![name.as_str(), paused, next])?;
    tx.wake(&channels::schedules());
    Ok(true)
}

/// Enqueues the jobs of the boundaries that have passed, if the lock is still held with this fence (CD-03).
///
/// Returns the number of jobs, when to fire next, and the names of the schedules that could not be parsed.
pub(crate) fn fire(tx: &mut Savepoint<'_>, lock: &Name, fence: i64, now: i64) -> Result<Firing, Error> {
    if !locks::is_held(tx.connection(), lock, fence, now)? {
        return Ok(Firing::LockLost);
    }

    let mut fired = 0;
    let (due, unknown) = longest_due(tx.connection(), now)?;
    for DueSchedule {
        id,
        schedule,
        elapsed,
    } in due
    {
        let jobs: Vec<CheckedJob> = elapsed
            .fire
            .iter()
            .map(|boundary| schedule.job_at(*boundary))
            .collect();
        queues::enqueue(tx, &schedule.queue, &jobs, now)?;
        tx.connection()
            .prepare_cached(ADVANCE)?
            .execute([id, elapsed.next])?;
        fired += jobs.len();
    }

    let next = next(tx.connection(), &unknown)?.map(|at| NextTime::new(at, now));
    Ok(Firing::Fired {
        jobs: u64::try_from(fired).unwrap_or(u64::MAX),
        next,
        unknown,
    })
}

pub(crate) struct DueSchedule {
    id: i64,
    schedule: CheckedSchedule,
    elapsed: CatchUp,
}

/// Returns as many due schedules as one transaction may fire, the longest overdue first. The second list names
/// the *unknown* schedules, which are skipped because this process cannot parse their specification, keys or options.
pub(crate) fn longest_due(conn: &Connection, now: i64) -> Result<(Vec<DueSchedule>, Vec<String>), Error> {
    let mut found = Vec::new();
    let mut unknown = Vec::new();
    // The budget limits the number and the size of the jobs in one transaction.
    let mut budget = Budget::new(MAX_FIRED);

    let mut select = conn.prepare_cached(DUE)?;
    let mut rows = select.query([now])?;
    while budget.is_left()
        && let Some(row) = rows.next()?
    {
        let keys = JobKeys::from_json(row.get::<_, Option<String>>(12)?.as_deref());
        let options = ScheduleOptions::from_json(row.get::<_, Option<String>>(13)?.as_deref());
        let (Ok(spec), Some(keys), Some((options, extras))) =
            (row.get::<_, String>(3)?.parse(), keys, options)
        else {
            unknown.push(row.get(2)?);
            continue;
        };

        let schedule = read(row, spec, keys, extras, options)?;
        // This only computes the boundaries up to now. `fire` enqueues their jobs.
        let next_at = row.get(1)?;
        let elapsed = schedule.fire(next_at, now, &mut budget);
        found.push(DueSchedule {
            id: row.get(0)?,
            schedule,
            elapsed,
        });
    }
    Ok((found, unknown))
}

/// The earliest next boundary of the schedules that are not `unknown`.
pub(crate) fn next(conn: &Connection, unknown: &[String]) -> rusqlite::Result<Option<i64>> {
    let mut select = conn.prepare_cached(NEXT)?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        if unknown.is_empty() || !unknown.contains(&row.get(0)?) {
            return row.get(1).map(Some);
        }
    }
    Ok(None)
}

/// Reads a row of `DUE`, whose specification, keys and options the caller has parsed.
fn read(
    row: &Row<'_>,
    spec: Spec,
    keys: JobKeys,
    extras: JobExtras,
    options: ScheduleOptions,
) -> rusqlite::Result<CheckedSchedule> {
    let job = CheckedJob {
        payload: Payload::new(row.get::<_, Vec<u8>>(11)?),
        priority: row.get(5)?,
        start: Start::Now,
        expires_after: row.get(6)?,
        options: QueueOptions {
            max_attempts: row.get(7)?,
            visibility_timeout_s: row.get(8)?,
            backoff_base_s: row.get(9)?,
            dead_letter_retention_s: row.get(10)?,
        },
        boundary: None,
        keys,
        trace_context: None,
        extras,
        explicit: options.explicit,
    };
    Ok(CheckedSchedule {
        name: Name::trusted(row.get::<_, String>(2)?),
        spec,
        queue: Name::trusted(row.get::<_, String>(4)?),
        job,
        options,
        may_change_queue: true,
    })
}
