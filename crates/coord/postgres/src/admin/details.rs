//! The queries with which the dashboard and `esker queue show` inspect jobs (CI-04, CI-06). Each reads a bounded number
//! of jobs, except a thorough `search`.
//!
//! A scan reads the start of a [`JobList`], up to `MAX_SCANNED` jobs. One further job is read to learn whether the list was cut there.

use std::time::Duration;

use esker_coord_api::{
    DECLINED_PREFIX, DeclinedJob, FailedAttempt, FoundJobs, JobCount, JobDetails, JobFacts, JobList, JobScan,
    MAX_DECLINE_DELAY_S, MAX_DECLINED, MAX_FOUND, MAX_SCANNED, Name,
};
use esker_db_postgres::{Database, Planner};
use tokio_postgres::types::Type;

use crate::{
    Error,
    queues::job::{self, dead_columns, done_columns, first_value, live_columns},
    text::{escape, unescape},
};

/// Selects job `$2` of queue `$1` at time `$3`, whether it is live, dead or done. The first column is the JSON of
/// `JobFacts`, which has what a `Job` lacks. The other columns are those that `job::read` expects.
///
/// A done job reads as `dead`, because `JobState` has no variant for it. `JobFacts::done_at` tells the two apart.
const DETAILS: &str = concat!(
    "SELECT {schema}.job_facts($3, $2)::text, found.* FROM (SELECT ",
    live_columns!(),
    " FROM {schema}.live_job($2) j WHERE j.queue = $1 UNION ALL SELECT ",
    dead_columns!(),
    " FROM {schema}.dead_job($2) d WHERE d.queue = $1 UNION ALL SELECT ",
    done_columns!(),
    " FROM {schema}.done_jobs d WHERE id = $2 AND queue = $1) found"
);

pub(crate) async fn details(database: &Database, queue: &Name, id: i64) -> Result<Option<JobDetails>, Error> {
    let parameters = [
        (&queue.as_str() as _, Type::TEXT),
        (&id as _, Type::INT8),
        (&database.now() as _, Type::INT8),
    ];
    let rows = database.read(DETAILS, &parameters).await?;
    Ok(rows.first().map(|row| {
        JobDetails::new(
            job::read(row, 1, queue),
            JobFacts::from_json(row.get(0)).unwrap_or_default(),
        )
    }))
}

/// Returns one row: the time, and arrays of the jobs' ids and start times.
const SCAN: &str = "SELECT c.now_s, s.* FROM (SELECT {schema}.clock($1) AS now_s) c, \
    LATERAL (SELECT coalesce(array_agg(id), '{}'), coalesce(array_agg(run_at), '{}') FROM {schema}.scan_jobs(c.now_s, $2, $3, $4)) s";

/// Returns the ids at the start of one list.
pub(crate) async fn scan(database: &Database, queue: &Name, list: JobList) -> Result<JobScan, Error> {
    let most = i64::try_from(MAX_SCANNED + 1).expect("the limit is small");
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&list.as_str() as _, Type::TEXT),
        (&most as _, Type::INT8),
    ];
    let rows = database.read(SCAN, &parameters).await?;
    let now = first_value(&rows)?;
    let ids: Vec<i64> = rows[0].get(1);
    let starts: Vec<i64> = rows[0].get(2);
    Ok(JobScan::of(list, ids.into_iter().zip(starts), now))
}

/// Counts each list `$3` of each queue `$2` as [`JobScan::of`] does, so that no ids are sent. A row has the time, the
/// count, the start of the oldest ready job, and whether the list was cut.
///
/// `is_listed` leaves out the extra job beyond the limit `$4`.
const COUNT: &str = "SELECT c.now_s, counted.* FROM (SELECT {schema}.clock($1) AS now_s OFFSET 0) c, \
    unnest($2) WITH ORDINALITY q (name, place), unnest($3) WITH ORDINALITY l (name, place), \
    LATERAL (SELECT count(*) FILTER (WHERE is_listed), \
            min(run_at) FILTER (WHERE is_listed AND l.name = 'ready'), count(*) > $4 \
        FROM (SELECT s.run_at, s.ordinality <= $4 AS is_listed \
            FROM {schema}.scan_jobs(c.now_s, q.name, l.name, $4 + 1) WITH ORDINALITY s) entries) counted \
    ORDER BY q.place, l.place";

/// Returns one count for each list of each queue, ordered by `queues` and then by `JobList::ALL`.
pub(crate) async fn count(database: &Database, queues: &[Name]) -> Result<Vec<JobCount>, Error> {
    let queues: Vec<&str> = queues.iter().map(Name::as_str).collect();
    let lists = JobList::ALL.map(JobList::as_str).to_vec();
    let most = i64::try_from(MAX_SCANNED).expect("the limit is small");
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queues as _, Type::TEXT_ARRAY),
        (&lists as _, Type::TEXT_ARRAY),
        (&most as _, Type::INT8),
    ];
    let rows = database
        .read_planned(Planner::ByIndex, Duration::MAX, COUNT, &parameters)
        .await?;

    let counts = rows.iter().map(|row| {
        let now: i64 = row.get(0);
        let oldest: Option<i64> = row.get(2);
        JobCount {
            jobs: row.get::<_, i64>(1).unsigned_abs(),
            oldest_ready_s: oldest.map(|since| now.saturating_sub(since)),
            is_cut: row.get(3),
        }
    });
    Ok(counts.collect())
}

/// Scans `$3` scheduled jobs of each queue `$2`. Selects up to `$6` of them that are due within `$4` seconds, and whose
/// last error begins with `$5`.
const DECLINED: &str = "SELECT q.name, found.*, c.now_s FROM (SELECT {schema}.clock($1) AS now_s OFFSET 0) c, \
    unnest($2) WITH ORDINALITY q (name, place), \
    LATERAL (SELECT j.id, j.run_at, j.last_error FROM {schema}.scan_jobs(c.now_s, q.name, 'scheduled', $3) s, \
            LATERAL (SELECT id, run_at, last_error FROM {schema}.jobs WHERE id = s.id OFFSET 0) j \
        WHERE s.run_at > c.now_s AND s.run_at <= {schema}.after(c.now_s, $4) AND starts_with(j.last_error, $5) \
        ORDER BY j.id LIMIT $6) found \
    ORDER BY q.place, found.id";

/// Returns the scheduled jobs that a worker could not run, and that are soon offered again (CI-21). The prefix of
/// their last error identifies them.
pub(crate) async fn declined(database: &Database, queues: &[Name]) -> Result<Vec<DeclinedJob>, Error> {
    let queues: Vec<&str> = queues.iter().map(Name::as_str).collect();
    let most_scanned = i64::try_from(MAX_SCANNED).expect("the limit is small");
    let most_found = i64::try_from(MAX_DECLINED).expect("the limit is small");
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queues as _, Type::TEXT_ARRAY),
        (&most_scanned as _, Type::INT8),
        (&MAX_DECLINE_DELAY_S as _, Type::INT8),
        (&DECLINED_PREFIX as _, Type::TEXT),
        (&most_found as _, Type::INT8),
    ];
    let rows = database
        .read_planned(Planner::ByIndex, Duration::MAX, DECLINED, &parameters)
        .await?;

    let jobs = rows.iter().map(|row| DeclinedJob {
        queue: row.get(0),
        id: row.get(1),
        run_at: row.get(2),
        last_error: unescape(row.get(3)),
        now: row.get(4),
    });
    Ok(jobs.collect())
}

/// Finds the jobs that have `text` as their id, or in their payload or error. Unless it `is_thorough`,
/// it covers only the newest jobs of each table.
pub(crate) async fn search(database: &Database, text: &str, is_thorough: bool) -> Result<FoundJobs, Error> {
    let mut found = FoundJobs::default();
    // If `text` is a job's id, that job comes first. The searches below leave it out (`$4`).
    let id = text.parse::<i64>().ok();
    let queue: Option<String> = first_value(
        &database
            .read("SELECT {schema}.queue_of($1)", &[(&id, Type::INT8)])
            .await?,
    )?;
    found.jobs.extend(queue.zip(id));

    let in_step = FailedAttempt::escape(text);
    for table in ["jobs", "dead_jobs", "done_jobs"] {
        // A quick search ends at the id that has `MAX_SCANNED` newer jobs, if the table has that many.
        let cut = format!("SELECT id FROM {{schema}}.{table} ORDER BY id DESC LIMIT 1 OFFSET {MAX_SCANNED}");
        let cut = database
            .read_planned(Planner::ByIndex, Duration::MAX, &cut, &[])
            .await?;
        let cut: Option<i64> = cut.first().filter(|_| !is_thorough).map(|row| row.get(0));
        found.is_cut |= cut.is_some();

        let select = format!(
            "SELECT queue, id FROM {{schema}}.{table} j WHERE id > $3 AND id IS DISTINCT FROM $4 \
             AND (position($2 IN payload) > 0 OR strpos(last_error, $1) > 0 \
                OR strpos(options::json ->> 'idempotency_key', $1) > 0 \
                OR EXISTS (SELECT FROM {{schema}}.job_steps s WHERE s.job_id = j.id \
                    AND position($5 IN s.value) = 1 AND position($6 IN s.value) > 0 OFFSET 0)) \
             ORDER BY id DESC LIMIT {MAX_FOUND}"
        );
        let parameters = [
            (&escape(text) as _, Type::TEXT),
            (&text.as_bytes() as _, Type::BYTEA),
            (&cut.unwrap_or(0) as _, Type::INT8),
            (&id as _, Type::INT8),
            (&FailedAttempt::PREFIX.as_bytes() as _, Type::BYTEA),
            (&in_step.as_bytes() as _, Type::BYTEA),
        ];
        let rows = database
            .read_planned(Planner::ByIndex, Duration::MAX, &select, &parameters)
            .await?;
        found.jobs.extend(rows.iter().map(|row| (row.get(0), row.get(1))));
    }
    Ok(found)
}
