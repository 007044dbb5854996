//! A worker's maintenance: it deletes what a queue no longer keeps, and records the queue's activity (CQ-17).
//!
//! The SQL function `prune`, in `maintenance.sql`, deletes the done jobs, dead jobs, journal entries and idempotency
//! keys whose retention has ended.
//!
//! Activity is counted by minute, in a ring of `ACTIVITY_MINUTES` rows for each queue. A minute's *slot* is its
//! position in that ring.

use esker_coord_api::{
    ACTIVITY_MINUTES, Activity, ActivityByQueue, MAX_PRUNED, Name, NextTime, next_pruning,
};
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use crate::Error;

/// Prunes each queue of `$2`, with the limit `$3`. Returns a row for each, in the same order, with the largest number
/// of deleted rows of one kind, and the current time.
const PRUNE: &str = "SELECT pruned, now_s FROM unnest($2) WITH ORDINALITY AS q (name, rank), {schema}.prune($1, q.name, $3) ORDER BY q.rank";

/// Deletes up to [`MAX_PRUNED`] old rows of each kind, and returns when to prune each queue again. That is at once if
/// the limit was reached.
pub(crate) async fn prune(database: &Database, queues: &[Name]) -> Result<Vec<NextTime>, Error> {
    let most = i64::try_from(MAX_PRUNED).expect("the limit is small");
    let queues: Vec<&str> = queues.iter().map(Name::as_str).collect();
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queues as _, Type::TEXT_ARRAY),
        (&most as _, Type::INT8),
    ];
    let rows = database.write(PRUNE, &parameters).await?;
    Ok(rows
        .iter()
        .map(|row| next_pruning(usize::try_from(row.get::<_, i64>(0)).unwrap_or(0), row.get(1)))
        .collect())
}

const FORGET_IDEMPOTENCY_KEYS: &str = "DELETE FROM {schema}.idempotency_keys WHERE queue = $1";

/// Deletes all idempotency keys of a queue. This may wait for a transaction that has written one.
pub(crate) async fn forget_idempotency_keys(database: &Database, queue: &Name) -> Result<(), Error> {
    database
        .write_waiting(FORGET_IDEMPOTENCY_KEYS, &[(&queue.as_str(), Type::TEXT)])
        .await?;
    Ok(())
}

/// Adds to the row of the current minute, whose columns are `queue`, `slot`, `minute`, `done`, `failed` and
/// `longest_wait_s`. The factor `(a.minute = excluded.minute)::int` is 0 if the slot still has an older minute, which
/// resets its counters.
///
/// The statement also does an unrelated periodic cleanup. Enqueues record high-water marks of the job ids, of which
/// only the greatest matters. `prune_job_id_marks` deletes the others, which an enqueue at a strict isolation level
/// cannot do itself.
const ADD_ACTIVITY: &str = "INSERT INTO {schema}.queue_activity AS a SELECT $2, c.minute % $3, c.minute, $4, $5, $6 \
    FROM (SELECT {schema}.clock($1) / 60 AS minute, {schema}.prune_job_id_marks()) c \
    ON CONFLICT (queue, slot) DO UPDATE SET minute = excluded.minute, \
    done = (a.minute = excluded.minute)::int * a.done + $4, failed = (a.minute = excluded.minute)::int * a.failed + $5, \
    longest_wait_s = greatest((a.minute = excluded.minute)::int * a.longest_wait_s, $6)";

/// Adds to the queue's counters of the current minute.
pub(crate) async fn add_activity(database: &Database, queue: &Name, activity: Activity) -> Result<(), Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&ACTIVITY_MINUTES as _, Type::INT8),
        (&activity.done as _, Type::INT8),
        (&activity.failed as _, Type::INT8),
        (&activity.longest_wait_s as _, Type::INT8),
    ];
    database.write(ADD_ACTIVITY, &parameters).await?;
    Ok(())
}

/// Selects the rows of the queues `$2` for the last `$4` minutes, from a ring of `$3` slots. It lists the slots of
/// those minutes, so that the index can skip the others. The test of `a.minute` drops slots that still have an older
/// minute.
const RECENT_ACTIVITY: &str = "WITH c AS (SELECT {schema}.clock($1) / 60 AS minute) \
    SELECT a.queue, c.minute - a.minute, a.done, a.failed, a.longest_wait_s \
    FROM {schema}.queue_activity a, c WHERE a.queue = ANY($2) \
    AND a.slot = ANY(ARRAY(SELECT (minute - ago) % $3 FROM c, generate_series(0, $4 - 1) ago)) \
    AND a.minute <= c.minute AND a.minute > c.minute - $4 ORDER BY a.minute";

/// Returns each queue's activity in the last `minutes` minutes, oldest first. Each entry has its age in minutes.
pub(crate) async fn recent_activity(
    database: &Database,
    queues: &[Name],
    minutes: i64,
) -> Result<ActivityByQueue, Error> {
    let queues: Vec<&str> = queues.iter().map(Name::as_str).collect();
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queues as _, Type::TEXT_ARRAY),
        (&ACTIVITY_MINUTES as _, Type::INT8),
        (&minutes as _, Type::INT8),
    ];
    let rows = database.read(RECENT_ACTIVITY, &parameters).await?;

    let mut found = ActivityByQueue::new();
    for row in &rows {
        let activity = Activity::new(row.get(2), row.get(3), row.get(4));
        found.entry(row.get(0)).or_default().push((row.get(1), activity));
    }
    Ok(found)
}
