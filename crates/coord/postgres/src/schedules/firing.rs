//! The leader enqueues the due jobs and advances the schedules, in one transaction (CD-03).
//!
//! The leader proves with its fence that it still holds the schedules' lock. A schedule is *unknown* if this host cannot parse its
//! specification or options. It is skipped and reported.

use esker_coord_api::{
    Budget, CheckedJob, CheckedSchedule, Firing, JobKeys, MAX_FIRED, Name, Payload, QueueOptions,
    ScheduleOptions, Start, channels,
};
use esker_db_postgres::Database;
use tokio_postgres::{Row, types::Type};

use crate::{
    Error,
    queues::{new_jobs::NewJobs, next_time},
    streams::MAX_BYTES,
};

/// Returns the time if the lock `$2` is still held with the fence `$3`, and keeps the lock from changing until the
/// commit.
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
    let test_time = database.now();
    let leads = [
        (&test_time as _, Type::INT8),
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
    // beyond it stay due for the next call.
    let mut budget = Budget::new(MAX_FIRED);
    let mut due = due.into_iter();
    let mut caught_up = Vec::new();
    while budget.is_left()
        && let Some((schedule, next)) = due.next()
    {
        let catch_up = schedule.fire(next, now, &mut budget);
        caught_up.push((schedule, catch_up));
    }

    // Jobs are enqueued in the order of their schedules' names, the oldest boundary first.
    caught_up.sort_unstable_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    let fired: Vec<(&Name, CheckedJob)> = caught_up
        .iter()
        .flat_map(|(schedule, catch_up)| {
            let jobs = catch_up.fire.iter().map(|boundary| schedule.job_at(*boundary));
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
    let names: Vec<&str> = caught_up
        .iter()
        .map(|(schedule, _)| schedule.name.as_str())
        .collect();
    let nexts: Vec<i64> = caught_up.iter().map(|(_, catch_up)| catch_up.next).collect();
    let advance = [
        (&test_time as _, Type::INT8),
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
