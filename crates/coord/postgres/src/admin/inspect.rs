//! Counts of everything in the store (CI-01).

use std::collections::BTreeMap;

use esker_coord_api::{
    ConsumerInspection, Inspection, LockInspection, QueueInspection, ScheduleInspection, StreamInspection,
};
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use crate::{Error, text::unescape};

const QUEUES: &str =
    "SELECT queue, ready, scheduled, running, dead, oldest, now_s FROM {schema}.counts($1) ORDER BY queue";

const NAMES: &str = "SELECT DISTINCT name, 0::bigint, 0::bigint, 0::bigint, 0::bigint, NULL::bigint, $1 FROM {schema}.queues ORDER BY name";

const STREAMS: &str = "SELECT s.name, (SELECT min(e.event_offset) FROM {schema}.stream_events e WHERE e.stream = s.name), \
    s.last_offset FROM {schema}.streams s ORDER BY s.name";

/// The last column is the number of offsets ahead of a consumer that have no event, because a fail-over made the stream jump.
const CONSUMERS: &str = "SELECT c.stream, coalesce(c.long_name, c.consumer), c.saved_offset, \
    CASE WHEN c.saved_offset < s.resumed_at THEN s.resumed_at - c.saved_offset - (SELECT count(*) FROM {schema}.stream_events e \
        WHERE e.stream = c.stream AND e.event_offset > c.saved_offset AND e.event_offset <= s.resumed_at) ELSE 0 END \
    FROM {schema}.consumers c LEFT JOIN {schema}.streams s ON s.name = c.stream";

const LOCKS: &str = "SELECT l.name, l.owner, l.fence, l.expires_at - c.now_s FROM {schema}.locks l, \
    (SELECT {schema}.clock($1) AS now_s OFFSET 0) c \
    WHERE l.owner IS NOT NULL AND l.expires_at > c.now_s ORDER BY l.name";

const SCHEDULES: &str = "SELECT name, spec, queue, next_at FROM {schema}.schedules ORDER BY name";

const SIZE: &str = "SELECT coalesce(sum(pg_total_relation_size(c.oid)), 0)::bigint FROM pg_class c \
    JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1 AND c.relkind = 'r'";

/// The queues with jobs that may have their answers, as far as this session can write.
const ANSWERED: &str = "SELECT DISTINCT queue FROM {schema}.unsettled_keys WHERE job_id IS NOT NULL \
    AND current_setting('transaction_read_only') = 'off' AND has_table_privilege('{schema}.unsettled_keys', 'DELETE')";

/// Wakes the jobs that have their answers, as a claim would. Without a free worker, they would otherwise look asleep.
async fn wake_answered(database: &Database, now: Option<i64>) -> Result<(), Error> {
    for row in database.read(ANSWERED, &[]).await? {
        let settle = "SELECT {schema}.settle_keys({schema}.clock($1), $2)";
        let queue: String = row.get(0);
        // The inspection is useful even if this write fails.
        let _woken = database
            .write(settle, &[(&now, Type::INT8), (&queue, Type::TEXT)])
            .await;
    }
    Ok(())
}

/// Inspects one snapshot of the store. Unless it `counts_jobs`, their numbers are 0.
pub(crate) async fn inspect(database: &Database, counts_jobs: bool) -> Result<Inspection, Error> {
    let now = database.now();
    wake_answered(database, now).await?;

    let mut snapshot = database.snapshot().await?;
    let queues = snapshot
        .query(if counts_jobs { QUEUES } else { NAMES }, &[(&now, Type::INT8)])
        .await?;
    let streams = snapshot.query(STREAMS, &[]).await?;
    let mut consumers: BTreeMap<String, Vec<(String, i64, i64)>> = BTreeMap::new();
    for row in snapshot.query(CONSUMERS, &[]).await? {
        consumers
            .entry(row.get(0))
            .or_default()
            .push((unescape(row.get(1)), row.get(2), row.get(3)));
    }
    let locks = snapshot.query(LOCKS, &[(&now, Type::INT8)]).await?;
    let schedules = snapshot.query(SCHEDULES, &[]).await?;
    let size = snapshot.query(SIZE, &[(&database.schema(), Type::TEXT)]).await?;
    snapshot.commit().await?;

    let number = |count: i64| u64::try_from(count).unwrap_or(0);
    Ok(Inspection {
        queues: queues
            .iter()
            .map(|row| QueueInspection {
                name: row.get(0),
                ready: number(row.get(1)),
                scheduled: number(row.get(2)),
                running: number(row.get(3)),
                dead: number(row.get(4)),
                oldest_ready_s: row
                    .get::<_, Option<i64>>(5)
                    .map(|oldest| row.get::<_, i64>(6).saturating_sub(oldest)),
            })
            .collect(),
        streams: streams
            .iter()
            .map(|row| {
                let name: String = row.get(0);
                let last: i64 = row.get(2);
                let mut consumers = consumers.remove(&name).unwrap_or_default();
                consumers.sort();
                StreamInspection {
                    first: row.get(1),
                    last,
                    consumers: consumers
                        .into_iter()
                        .map(|(consumer, offset, skipped)| {
                            ConsumerInspection::new(consumer, offset, last - skipped)
                        })
                        .collect(),
                    name,
                }
            })
            .collect(),
        locks: locks
            .iter()
            .map(|row| LockInspection {
                name: row.get(0),
                owner: unescape(row.get(1)),
                fence: row.get(2),
                expires_in_s: row.get(3),
            })
            .collect(),
        schedules: schedules
            .iter()
            .map(|row| ScheduleInspection {
                name: row.get(0),
                spec: row.get(1),
                queue: row.get(2),
                next: row.get(3),
            })
            .collect(),
        size_bytes: size.first().map(|row| number(row.get(0))),
    })
}
