//! Bulk operations in slices (CX-16). `slices.sql` has the functions that change jobs.

use std::{ops::RangeInclusive, time::Duration};

use esker_coord_api::{
    BoxFuture, BulkAction, ItemSize, JobSlice, Name, Result, SliceCounts, SliceEngine, channels,
};
use esker_db_postgres::{Database, Parameter, Planner};
use tokio_postgres::types::Type;

use crate::{Error, PostgresEngine, queues::job::first_value};

/// The ids of a queue's dead jobs, and the time.
const SELECT_DEAD: &str =
    "SELECT ARRAY(SELECT id FROM {schema}.dead_jobs WHERE queue = $2), {schema}.clock($1)";
/// The ids for a sweep, and the time: expired jobs, last attempts whose claims have expired, and old dead jobs.
/// `OFFSET 0` makes the server read the clock only once.
const SELECT_SWEPT: &str = "SELECT ARRAY( \
    SELECT id FROM {schema}.jobs WHERE queue = $2 AND expires_at <= now_s \
    UNION ALL SELECT id FROM {schema}.jobs \
        WHERE queue = $2 AND state = 'final_attempt' AND claim_expires_at < now_s \
    UNION ALL SELECT id FROM {schema}.dead_jobs WHERE queue = $2 AND delete_at <= now_s), now_s \
    FROM (SELECT {schema}.clock($1) AS now_s OFFSET 0) clock";

/// For each job: its id, the number of its saved steps and child jobs, and the bytes of their results, its payload and
/// its error. `octet_length` does not load a large value.
const JOB_SIZES: &str = "SELECT job, size.* FROM unnest($1) job, \
    LATERAL (SELECT coalesce(sum(is_part), 0), coalesce(sum(bytes), 0) FROM ( \
        SELECT 1 AS is_part, octet_length(value) AS bytes FROM {schema}.job_steps WHERE job_id = job \
        UNION ALL SELECT 1, octet_length(result) FROM {schema}.job_children WHERE job_id = job \
        UNION ALL SELECT 0, octet_length(payload) + coalesce(octet_length(last_error), 0) \
            FROM {schema}.jobs WHERE id = job \
        UNION ALL SELECT 0, octet_length(payload) + octet_length(last_error) \
            FROM {schema}.dead_jobs WHERE id = job) parts) size ORDER BY job";

/// This and the next two statements return the numbers of changed and blocked jobs. Only a redrive can be blocked, by
/// a live job with the same unique key.
const REDRIVE: &str = "SELECT changed, blocked FROM {schema}.redrive_slice($1, $2, $3)";
const PURGE: &str = "SELECT {schema}.purge_slice($1, $2, $3), 0::bigint";
const SWEEP: &str = "SELECT {schema}.sweep_slice($1, $2, $3), 0::bigint";

/// For up to `$4` events after the offset `$2`: the offset, the number of rows (always 1), and the bytes of the
/// payload.
const EVENT_SIZES: &str = "SELECT event_offset, 1::bigint, octet_length(payload)::bigint \
    FROM {schema}.stream_events WHERE stream = $1 AND event_offset > $2 AND event_offset <= $3 \
    ORDER BY event_offset LIMIT $4";
/// Deletes a range of offsets, and returns the number of events. The lower bound skips the rows that earlier slices
/// have deleted, which stay in the index until a vacuum.
const TRIM: &str = "WITH trimmed AS (DELETE FROM {schema}.stream_events \
    WHERE stream = $1 AND event_offset BETWEEN $2 AND $3 RETURNING 1) SELECT count(*) FROM trimmed";
/// Like `TRIM`, but keeps the events that a consumer has not read. Also returns the lowest saved offset.
const TRIM_CONSUMED: &str = "WITH consumed AS MATERIALIZED (SELECT coalesce(min(saved_offset), 0) AS lowest \
        FROM {schema}.consumers WHERE stream = $1), \
    trimmed AS (DELETE FROM {schema}.stream_events \
        WHERE stream = $1 AND event_offset BETWEEN $2 AND least($3, (TABLE consumed)) RETURNING 1) \
    SELECT count(*), (TABLE consumed) FROM trimmed";

impl SliceEngine for PostgresEngine {
    fn has_single_writer(&self) -> bool {
        false
    }

    fn select_jobs(&self, queue: Name, action: BulkAction) -> BoxFuture<'_, Result<(Vec<i64>, i64)>> {
        let select = match action {
            BulkAction::Redrive | BulkAction::Purge => SELECT_DEAD,
            BulkAction::Sweep => SELECT_SWEPT,
        };
        self.run(move |database| async move {
            let rows = database
                .read(
                    select,
                    &[(&database.now(), Type::INT8), (&queue.as_str(), Type::TEXT)],
                )
                .await?;
            Ok((first_value(&rows)?, rows[0].get(1)))
        })
    }

    fn job_sizes(&self, _: BulkAction, ids: Vec<i64>) -> BoxFuture<'_, Result<Vec<ItemSize>>> {
        self.run(
            move |database| async move { sizes(&database, JOB_SIZES, &[(&ids, Type::INT8_ARRAY)]).await },
        )
    }

    fn change_jobs(&self, slice: JobSlice) -> BoxFuture<'_, Result<SliceCounts>> {
        self.run(move |database| async move { change(&database, &slice).await })
    }

    fn event_sizes(
        &self,
        stream: Name,
        after: i64,
        horizon: i64,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ItemSize>>> {
        self.run(move |database| async move {
            let parameters = [
                (&stream.as_str() as _, Type::TEXT),
                (&after as _, Type::INT8),
                (&horizon as _, Type::INT8),
                (&i64::from(limit) as _, Type::INT8),
            ];
            sizes(&database, EVENT_SIZES, &parameters).await
        })
    }

    fn trim_slice(&self, stream: Name, offsets: RangeInclusive<i64>) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move {
            let parameters = [
                (&stream.as_str() as _, Type::TEXT),
                (offsets.start() as _, Type::INT8),
                (offsets.end() as _, Type::INT8),
            ];
            let rows = database.write(TRIM, &parameters).await?;
            Ok(first_value::<i64>(&rows)?.unsigned_abs())
        })
    }

    fn trim_consumed_slice(
        &self,
        stream: Name,
        offsets: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<(u64, i64)>> {
        self.run(move |database| async move {
            let parameters = [
                (&stream.as_str() as _, Type::TEXT),
                (offsets.start() as _, Type::INT8),
                (offsets.end() as _, Type::INT8),
            ];
            let rows = database.write(TRIM_CONSUMED, &parameters).await?;
            Ok((first_value::<i64>(&rows)?.unsigned_abs(), rows[0].get(1)))
        })
    }
}

/// Runs `JOB_SIZES` or `EVENT_SIZES`, with index scans and without a time limit.
async fn sizes(
    database: &Database,
    select: &str,
    parameters: &[Parameter<'_>],
) -> Result<Vec<ItemSize>, Error> {
    let rows = database
        .read_planned(Planner::ByIndex, Duration::MAX, select, parameters)
        .await?;
    let sizes = rows.iter().map(|row| ItemSize {
        key: row.get(0),
        rows: row.get::<_, i64>(1).unsigned_abs(),
        bytes: row.get::<_, i64>(2).unsigned_abs(),
    });
    Ok(sizes.collect())
}

/// Applies the action to one slice of jobs, and wakes the workers that it affects.
async fn change(database: &Database, slice: &JobSlice) -> Result<SliceCounts, Error> {
    // Each statement gives the time its own meaning. Redriven jobs all start at the time of the selection, which keeps
    // them in order. A purge without a time ignores the retention. A sweep takes the current time.
    let (statement, time) = match slice.action {
        BulkAction::Redrive => (REDRIVE, Some(slice.selected_at)),
        BulkAction::Purge => (PURGE, None),
        BulkAction::Sweep => (SWEEP, database.now()),
    };
    let parameters = [
        (&time as _, Type::INT8),
        (&slice.queue.as_str() as _, Type::TEXT),
        (&slice.ids as _, Type::INT8_ARRAY),
    ];

    // The statement waits for a transaction that holds one of the jobs, or its unique key.
    let rows = database.write_waiting(statement, &parameters).await?;
    let changed = first_value::<i64>(&rows)?.unsigned_abs();
    let blocked = rows[0].get::<_, i64>(1).unsigned_abs();

    match slice.action {
        BulkAction::Redrive if changed > 0 => database.wake([channels::queue(&slice.queue)]),
        BulkAction::Sweep if changed > 0 => {
            // The handle counts obsolete row versions, to know when to vacuum.
            database.note_dead_rows("jobs", changed);
            // Workers that still run one of the swept jobs learn that it was taken from them.
            database.wake([channels::taken(&slice.queue)]);
        }
        _ => {}
    }
    Ok(SliceCounts { changed, blocked })
}
