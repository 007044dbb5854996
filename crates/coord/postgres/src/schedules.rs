//! Schedules: the leader enqueues the due jobs and advances the schedules in one transaction (CD-*).
//!
//! A *boundary* is a time at which a schedule is due. To *fire* a boundary is to enqueue its job. The *leader* is the
//! process that holds the schedules' lock, which it proves with the lock's fencing token (`fence`). A schedule is
//! *unknown* if this host cannot parse its specification or options. It is skipped and reported.
//!
//! In the statements, `{schema}` stands for the store's schema. `database.now()` is the time of a test's clock, or
//! `None`, for which the SQL function `clock` reads the server's time.
//!
//! To *wake* a channel is to tell its listeners to read again: the leader after a change of the schedules, and a
//! queue's workers after an enqueue.

mod engine;

use std::time::Duration;

use esker_coord_api::{
    Budget, CheckedJob, CheckedSchedule, Firing, JobKeys, MAX_FIRED, Name, Payload, QueueOptions,
    ScheduleOptions, ScheduleQuery, Spec, Start, StoredSchedule, channels,
};
use esker_db_postgres::{Database, Planner};
use tokio_postgres::{Row, types::Type};

use crate::{
    Error,
    queues::{
        job::{NewJobs, one},
        next_time,
    },
    streams::MAX_BYTES,
};

/// These take and return text, so that any driver can run them.
pub(crate) const NOW: &str = "SELECT {schema}.clock($1::bigint)::text";
pub(crate) const STORE: &str = "SELECT coalesce({schema}.store_schedule($1::json)::text, 'null')";
pub(crate) const REMOVE: &str = "SELECT {schema}.remove_schedule($1)::text";

/// The store's own commits send their wakes afterwards (CW-05).
const STORE_QUIETLY: &str = "SELECT {schema}.store_schedule($1::json, false)";
const REMOVE_QUIETLY: &str = "SELECT {schema}.remove_schedule($1, false)";

/// The time of the store's clock.
pub(crate) async fn now(database: &Database) -> Result<i64, Error> {
    match database.now() {
        Some(now) => Ok(now),
        None => Ok(one(&database.read("SELECT {schema}.clock(NULL)", &[]).await?)?),
    }
}

/// Adds or changes a schedule, and returns its next boundary. The boundary moves only if the specification changes.
pub(crate) async fn set(database: &Database, schedule: &CheckedSchedule) -> Result<Option<i64>, Error> {
    let row = schedule.to_json(now(database).await?);
    let rows = database.write(STORE_QUIETLY, &[(&row, Type::TEXT)]).await?;
    database.wake([channels::schedules()]);
    Ok(one(&rows)?)
}

/// Removes a schedule, and returns whether it existed.
pub(crate) async fn remove(database: &Database, name: &Name) -> Result<bool, Error> {
    let rows = database
        .write(REMOVE_QUIETLY, &[(&name.as_str(), Type::TEXT)])
        .await?;
    let existed: bool = one(&rows)?;
    database.wake(existed.then(channels::schedules));
    Ok(existed)
}

/// Selects schedules for `list`, from the name `$1` on. The argument narrows the search.
macro_rules! page {
    ($narrower:literal) => {
        concat!(
            "SELECT * FROM (SELECT *, sum(octet_length(payload)) OVER (ORDER BY name) - octet_length(payload) AS bytes_before \
             FROM (SELECT * FROM (SELECT name, spec, queue, payload, next_at, paused, options FROM {schema}.schedules WHERE ",
            $narrower,
            " AND name >= $1 AND name <> $3 AND paused = coalesce($4, paused) \
                AND ($6 AND options LIKE '%\"declared_by\":[%') IS NOT TRUE ORDER BY name LIMIT $7) first \
             WHERE starts_with(name, $2)) page) summed WHERE bytes_before < $8 ORDER BY name"
        )
    };
}

/// Returns a page of schedules (CD-11).
pub(crate) async fn list(database: &Database, query: &ScheduleQuery) -> Result<Vec<StoredSchedule>, Error> {
    let queue = query.queue.as_ref().map(Name::as_str);
    let select = if queue.is_some() {
        page!("queue = $5")
    } else {
        page!("$5 IS NULL")
    };
    let parameters = [
        (&query.first_name() as _, Type::TEXT),
        (&query.prefix as _, Type::TEXT),
        (&query.after as _, Type::TEXT),
        (&query.is_paused as _, Type::BOOL),
        (&queue as _, Type::TEXT),
        (&query.is_run_time_only as _, Type::BOOL),
        (&i64::try_from(query.limit).unwrap_or(i64::MAX) as _, Type::INT8),
        (&MAX_BYTES as _, Type::INT8),
    ];
    let rows = database
        .read_planned(Planner::ByIndex, Duration::MAX, select, &parameters)
        .await?;

    let read = |row: &Row| {
        let (options, _) = ScheduleOptions::from_json(row.get("options")).unwrap_or_default();
        StoredSchedule {
            name: row.get("name"),
            spec: row.get("spec"),
            queue: row.get("queue"),
            payload: Payload::from(row.get::<_, Vec<u8>>("payload")),
            next_at: row.get("next_at"),
            is_paused: row.get("paused"),
            latest_only: options.latest_only,
            is_declared: !options.declared_by.is_empty(),
        }
    };
    Ok(rows.iter().map(read).collect())
}

const OPTIONS: &str = "SELECT options FROM {schema}.schedules WHERE name = $1 FOR UPDATE";
const SET_OPTIONS: &str = "UPDATE {schema}.schedules SET options = $2 WHERE name = $1";

/// Removes `app` from the applications whose code declares a schedule. If it was the last one, removes the schedule and
/// returns `true`.
pub(crate) async fn retract(
    database: &Database,
    name: &Name,
    app: &str,
    declaration: Option<i64>,
) -> Result<bool, Error> {
    let name = name.as_str();
    let mut transaction = database.begin_short().await?;
    let rows = transaction.query(OPTIONS, &[(&name, Type::TEXT)]).await?;
    let (mut options, extras) =
        ScheduleOptions::from_json(rows.first().and_then(|row| row.get(0))).unwrap_or_default();
    if !options.retract(app, declaration) {
        return Ok(false);
    }

    if options.declared_by.is_empty() {
        transaction.wake(channels::schedules());
        transaction
            .commit_with(REMOVE_QUIETLY, &[(&name, Type::TEXT)])
            .await?;
        return Ok(true);
    }
    transaction
        .commit_with(
            SET_OPTIONS,
            &[(&name, Type::TEXT), (&options.to_json(&extras), Type::TEXT)],
        )
        .await?;
    Ok(false)
}

const FIND: &str =
    "SELECT spec, next_at, paused, {schema}.clock($2) FROM {schema}.schedules WHERE name = $1 FOR UPDATE";
const PAUSE: &str = "UPDATE {schema}.schedules SET paused = $2, next_at = $3 WHERE name = $1";

/// Pauses or resumes a schedule, and returns whether it exists (CD-04).
pub(crate) async fn pause(database: &Database, name: &Name, paused: bool) -> Result<bool, Error> {
    let name = name.as_str();
    let mut transaction = database.begin_short().await?;
    let rows = transaction
        .query(FIND, &[(&name, Type::TEXT), (&database.now(), Type::INT8)])
        .await?;
    let Some(row) = rows.first() else { return Ok(false) };

    // The row has the specification (0), the next boundary (1), whether the schedule was paused (2), and the time (3).
    // A resumed schedule skips the boundaries that passed while it was paused. Any other keeps its next boundary.
    let resumed = row
        .get::<_, &str>(0)
        .parse::<Spec>()
        .ok()
        .filter(|_| row.get(2) && !paused);
    let next: i64 = resumed.map_or(row.get(1), |spec| spec.catch_up(row.get(1), row.get(3)).next);

    transaction.wake(channels::schedules());
    transaction
        .commit_with(
            PAUSE,
            &[(&name, Type::TEXT), (&paused, Type::BOOL), (&next, Type::INT8)],
        )
        .await?;
    Ok(true)
}

/// Returns the time if the lock `$2` is still held with the fence `$3`, and keeps the lock from changing until the
/// commit. `OFFSET 0` makes the server read the clock only once.
const LEADS: &str = "SELECT c.now_s FROM {schema}.locks l, (SELECT {schema}.clock($1) AS now_s OFFSET 0) c \
    WHERE l.name = $2 AND l.fence = $3 AND l.owner IS NOT NULL AND l.expires_at > c.now_s FOR SHARE OF l";

const DUE: &str = "SELECT name, spec, next_at, queue, priority, expires_s, max_attempts, visibility_timeout_s, backoff_base_s, \
    dead_letter_retention_s, payload, keys, options FROM {schema}.due_schedules($1, $2, $3, $4)";

/// Returns the next boundary after a firing at the time `$5`, and the milliseconds until then.
const ADVANCE: &str = "SELECT next_at, {schema}.wait_ms(next_at, {schema}.exact_clock($1)) \
    FROM {schema}.advance_schedules($5, $2, $3, $4) AS next_at";

/// Enqueues a job for each elapsed boundary, and advances the schedules. Does nothing if the caller is no longer the
/// leader.
pub(crate) async fn fire(database: &Database, lock: &Name, fence: i64) -> Result<Firing, Error> {
    let mut transaction = database.begin_short().await?;
    // `given` is the time of a test's clock, if there is one.
    let given = database.now();
    let leads = [
        (&given as _, Type::INT8),
        (&lock.as_str() as _, Type::TEXT),
        (&fence as _, Type::INT8),
    ];
    let found = transaction.query(LEADS, &leads).await?;
    let Some(now) = found.first().map(|row| row.get::<_, i64>(0)) else {
        return Ok(Firing::LockLost);
    };

    // Lock and read the due schedules. Each yields at least one job, so the limit on jobs also limits the schedules.
    let jobs = i64::try_from(MAX_FIRED).expect("the limit is small");
    let mut unknown: Vec<String> = Vec::new();
    let due = loop {
        let limits = [
            (&now as _, Type::INT8),
            (&jobs as _, Type::INT8),
            (&MAX_BYTES as _, Type::INT8),
            (&unknown as _, Type::TEXT_ARRAY),
        ];
        let rows = transaction.query(DUE, &limits).await?;

        let before = unknown.len();
        let known = rows
            .iter()
            .filter_map(|row| read(row).map_err(|name| unknown.push(name)).ok());
        let due: Vec<_> = known.collect();
        // Unreadable schedules may have pushed others past the limit, so the query repeats without them.
        if unknown.len() == before {
            break due;
        }
    };

    // Decide which boundaries fire. The budget limits the jobs and payload bytes of this transaction, and schedules
    // beyond it stay due for the next call. `elapsed` has the boundaries to `fire`, and the `next` one after them.
    let mut budget = Budget::new(MAX_FIRED);
    let mut due = due.into_iter();
    let mut parts = Vec::new();
    while budget.is_left()
        && let Some((schedule, next)) = due.next()
    {
        let elapsed = schedule.fire(next, now, &mut budget);
        parts.push((schedule, elapsed));
    }

    // Jobs are enqueued in the order of their schedules' names, the oldest boundary first.
    parts.sort_unstable_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    let fired: Vec<(&Name, CheckedJob)> = parts
        .iter()
        .flat_map(|(schedule, elapsed)| {
            let jobs = elapsed.fire.iter().map(|boundary| schedule.job_at(*boundary));
            jobs.map(|job| (&schedule.queue, job))
        })
        .collect();

    // The jobs of one schedule may be larger than the largest message to the server.
    for part in in_messages(&fired) {
        let mut jobs = NewJobs::new(Some(now));
        for (queue, job) in part {
            jobs.push(queue, job);
        }
        transaction.query(NewJobs::SQL, &jobs.parameters()).await?;
    }

    // Advance the schedules, and commit.
    let names: Vec<&str> = parts.iter().map(|(schedule, _)| schedule.name.as_str()).collect();
    let nexts: Vec<i64> = parts.iter().map(|(_, elapsed)| elapsed.next).collect();
    let advance = [
        (&given as _, Type::INT8),
        (&names as _, Type::TEXT_ARRAY),
        (&nexts as _, Type::INT8_ARRAY),
        (&unknown as _, Type::TEXT_ARRAY),
        (&now as _, Type::INT8),
    ];
    let rows = transaction.commit_with(ADVANCE, &advance).await?;

    database.wake(fired.iter().map(|(queue, _)| channels::queue(queue)));
    let next = rows.first().and_then(|row| next_time(row.get(0), row.get(1)));
    Ok(Firing::Fired {
        jobs: fired.len() as u64,
        next,
        unknown,
    })
}

/// Splits the jobs into parts with at most [`Budget::BYTES`] of payload, or a single larger job.
fn in_messages<'j, 'q>(
    jobs: &'j [(&'q Name, CheckedJob)],
) -> impl Iterator<Item = &'j [(&'q Name, CheckedJob)]> {
    let mut bytes = 0;
    jobs.chunk_by(move |(_, job), (_, next)| {
        bytes += job.payload.as_bytes().len();
        let fits = bytes + next.payload.as_bytes().len() <= Budget::BYTES;
        if !fits {
            bytes = 0;
        }
        fits
    })
}

/// Decodes a row of `DUE` into the schedule and its next boundary. The error is the name of an
/// unknown schedule.
fn read(row: &Row) -> Result<(CheckedSchedule, i64), String> {
    let name: String = row.get(0);
    let keys = JobKeys::from_json(row.get(11));
    let options = ScheduleOptions::from_json(row.get(12));
    let (Ok(spec), Some(keys), Some((options, extras))) = (row.get::<_, &str>(1).parse(), keys, options)
    else {
        return Err(name);
    };

    let schedule = CheckedSchedule {
        name: Name::trusted(name),
        spec,
        queue: Name::trusted(row.get::<_, String>(3)),
        job: CheckedJob {
            payload: Payload::from(row.get::<_, Vec<u8>>(10)),
            priority: row.get(4),
            start: Start::Now,
            expires_after: row.get(5),
            options: QueueOptions {
                max_attempts: row.get(6),
                visibility_timeout_s: row.get(7),
                backoff_base_s: row.get(8),
                dead_letter_retention_s: row.get(9),
            },
            boundary: None,
            keys,
            trace_context: None,
            extras,
            explicit: options.explicit,
        },
        options,
        may_change_queue: true,
    };
    Ok((schedule, row.get(2)))
}
