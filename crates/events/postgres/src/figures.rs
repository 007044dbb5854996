//! The reads that are not queries: duplicates, statistics, counts that need no event, and authors without a relay list.
//!
//! The *figures* are the number and size of the events of each kind, which each write updates in `event_kinds`.
//!
//! In SQL, `time + 0` makes Postgres use the index by time alone, which is defined on that expression.

use std::{collections::HashSet, sync::atomic::Ordering::Relaxed, time::Duration};

use esker_db_postgres::{Database, Error, Planner, read_promptly};
use esker_events_api::{
    KindStats, Stats,
    audience::{Half, created_at},
    keys::{Secret, id_order},
    kinds::KindChanges,
};
use esker_nostr::{Canonical, EventFields, EventId, Filter, PublicKey};
use tokio_postgres::{Row, types::Type};

use crate::{parameters::Parameters, rows::WITH_ID, shared::SharedState, writing::stored};

const SECRET: &str = "SELECT secret FROM {schema}.event_log";

const READ_ONLY: &str = "SELECT current_setting('transaction_read_only') = 'on'";

/// Locks an event's row, which makes the statement's commit wait for the synchronous standbys.
const AWAIT_STANDBY: &str = "SELECT FROM {schema}.events WHERE seq = $1 FOR KEY SHARE";

const KINDS: &str = "SELECT kind, events, bytes FROM {schema}.event_kinds WHERE events > 0 ORDER BY kind";

/// An array of the first and the last time in each half of the time index, and the size on disk of the event tables in
/// the schema `$1`. The public half begins at the time `$2`.
const TIMES_AND_SIZE: &str = "SELECT ARRAY[(SELECT min(time + 0) FROM {schema}.events), (SELECT max(time + 0) FROM {schema}.events), \
    (SELECT min(time + 0) FROM {schema}.events WHERE time + 0 >= $2), (SELECT max(time + 0) FROM {schema}.events WHERE time + 0 < $2)], \
    (SELECT coalesce(sum(pg_total_relation_size(c.oid)), 0)::bigint FROM pg_class c \
    JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = $1 AND c.relkind = 'r' AND c.relname IN \
    ('events', 'event_tags', 'event_lists', 'event_requests', 'event_kinds', 'event_log', 'event_removals', 'event_sums'))";

/// The start of one event's JSON for each author who has an event other than a gift wrap, but no relay list. A skip
/// scan finds the authors by the first 64 bits of their keys, and the first 200 bytes of the JSON supply the whole key.
/// Kind 1059 is a gift wrap, and kind 10002 a relay list.
const WITHOUT_OUTBOX: &str = "
    WITH RECURSIVE authors AS (
        (SELECT author FROM {schema}.events ORDER BY author LIMIT 1)
        UNION ALL
        SELECT (SELECT e.author FROM {schema}.events e WHERE e.author > a.author ORDER BY e.author LIMIT 1)
        FROM authors a WHERE a.author IS NOT NULL
    )
    SELECT found.json FROM authors a CROSS JOIN LATERAL (
        SELECT substring(json FOR 200) AS json FROM {schema}.events e WHERE e.author = a.author AND e.kind <> 1059 LIMIT 1
    ) found WHERE NOT EXISTS (SELECT FROM {schema}.events e WHERE e.author = a.author AND e.kind = 10002)";

/// Reads the store's secret, with which the values in its indexes are hashed.
pub(crate) async fn secret(database: &Database) -> Result<Secret, Error> {
    let rows = database.read(SECRET, &[]).await?;
    let secret = rows
        .first()
        .map(|row| <[u8; 16]>::try_from(row.get::<_, &[u8]>(0)));
    match secret {
        Some(Ok(secret)) => Ok(secret.into()),
        _ => Err(Error::Damaged(
            "event_log needs one row, with a secret of 16 bytes".to_owned(),
        )),
    }
}

/// True on a replica, and where the administrator has made the database read-only.
pub(crate) async fn is_read_only(database: &Database) -> Result<bool, Error> {
    let rows = database.read(READ_ONLY, &[]).await?;
    Ok(rows.first().is_some_and(|row| row.get(0)))
}

/// Returns those of the ids whose events are stored and intact. Callers tell clients that these events are safe, so
/// this waits for the synchronous standbys, as a commit does (DB-27).
pub(crate) async fn stored(shared: &SharedState, ids: &[EventId]) -> Result<HashSet<EventId>, Error> {
    let SharedState {
        database,
        damage,
        replicated,
        ..
    } = shared;

    let sql = format!(
        "SELECT x.seq, x.json, x.checksum, {{schema}}.waits_for_standby() FROM unnest($1) p (value) CROSS JOIN LATERAL {WITH_ID} x"
    );
    let keys: Vec<i64> = ids.iter().map(|id| id_order(*id)).collect();
    let rows = read_promptly(database, Planner::ByIndex, &sql, &[(&keys, Type::INT8_ARRAY)]).await?;

    // An event is visible before the standbys have it if its writer's wait was cancelled. Column 3 says whether the
    // server has such standbys.
    let newest = rows
        .iter()
        .filter(|row| row.get(3))
        .map(|row| row.get::<_, i64>(0))
        .max();
    if let Some(newest) = newest.filter(|newest| *newest > replicated.load(Relaxed))
        && !database
            .write(AWAIT_STANDBY, &[(&newest, Type::INT8)])
            .await?
            .is_empty()
    {
        replicated.fetch_max(newest, Relaxed);
    }

    let intact = rows.iter().filter_map(|row| stored::intact(row, damage));
    Ok(intact.map(|json| Canonical::new(&json).id()).collect())
}

/// Events and bytes by kind, the oldest and newest time, and the size on disk.
pub(crate) async fn stats(database: &Database) -> Result<Stats, Error> {
    let kinds = database.read(KINDS, &[]).await?;
    let (public_start, _) = Half::Public.times(i64::MIN, i64::MAX);
    let totals = database
        .read(
            TIMES_AND_SIZE,
            &[(&database.schema(), Type::TEXT), (&public_start, Type::INT8)],
        )
        .await?;

    let ends: Vec<Option<i64>> = totals.first().map_or_else(Vec::new, |row| row.get(0));
    let times = || ends.iter().flatten().copied().map(created_at);

    let number = |row: &Row, column: usize| u64::try_from(row.get::<_, i64>(column)).unwrap_or_default();
    let kinds: Vec<KindStats> = kinds
        .iter()
        .map(|row| KindStats {
            kind: u16::try_from(row.get::<_, i32>(0)).unwrap_or_default(),
            events: number(row, 1),
            json_bytes: number(row, 2),
        })
        .collect();

    Ok(Stats {
        events: kinds.iter().map(|kind| kind.events).sum(),
        json_bytes: kinds.iter().map(|kind| kind.json_bytes).sum(),
        disk_bytes: totals.first().map_or(0, |row| number(row, 1)),
        kinds,
        oldest: times().min(),
        newest: times().max(),
    })
}

/// An SQL statement that adds these changes to the figures, for use in a `WITH` clause. `None` if nothing changes.
pub(crate) fn add(changes: &KindChanges, parameters: &mut Parameters<'_>) -> Option<String> {
    changes.iter().next()?;
    let kinds = parameters.kinds(changes.iter().map(|(kind, _)| kind));
    // Each kind has three figures in this order. Each figure becomes one array parameter, parallel to `kinds`.
    let [events, bytes, of_rooms] = [0, 1, 2]
        .map(|figure| parameters.bigints(changes.iter().map(|(_, figures)| figures[figure]).collect()));
    Some(format!(
        "INSERT INTO {{schema}}.event_kinds AS k (kind, events, bytes, room_events) \
         SELECT * FROM unnest({kinds}, {events}, {bytes}, {of_rooms}) ON CONFLICT (kind) DO UPDATE SET \
         events = k.events + excluded.events, bytes = k.bytes + excluded.bytes, room_events = k.room_events + excluded.room_events"
    ))
}

/// The authors who have an event other than a gift wrap but no relay list, in key order (STORE-K03).
pub(crate) async fn authors_missing_outbox(database: &Database) -> Result<Vec<PublicKey>, Error> {
    let rows = database.read(WITHOUT_OUTBOX, &[]).await?;
    let mut authors: Vec<_> = rows
        .iter()
        .map(|row| Canonical::new(row.get(0)).pubkey())
        .collect();
    authors.sort_unstable();
    Ok(authors)
}

/// Counts the events of some kinds and times from an index (STORE-C01). Also returns the newest offset that the count
/// includes.
///
/// Events that expire by `expired_by` must not count, but stay in the index until a periodic sweep removes them. So
/// this returns `None` while such an event is stored.
///
/// `with_rooms` includes the events of rooms, and `limit` is the statement's time limit.
pub(crate) async fn count(
    database: &Database,
    (filter, with_rooms): (&Filter, bool),
    expired_by: Option<i64>,
    limit: Duration,
) -> Result<Option<(u64, i64)>, Error> {
    let mut parameters = Parameters::default();
    let kinds = filter.kinds.as_ref();
    let of_kind = match kinds {
        Some(kinds) => format!("kind = ANY ({})", parameters.kinds(kinds.iter().copied())),
        None => "true".to_owned(),
    };

    // Without a time range, the figures have the count.
    let counted = if filter.since.is_none() && filter.until.is_none() {
        let events = if with_rooms {
            "events"
        } else {
            "events - room_events"
        };
        format!("(SELECT coalesce(sum({events}), 0)::bigint FROM {{schema}}.event_kinds WHERE {of_kind})")
    } else {
        // With `time`, Postgres uses the index by kind and time. With `time + 0`, it uses the index by time alone.
        let time = if kinds.is_some() { "time" } else { "time + 0" };
        let [whole, public, rooms] = [Half::Whole, Half::Public, Half::Rooms].map(|half| {
            let (since, until) = half.times(filter.since.unwrap_or(i64::MIN), filter.until.unwrap_or(i64::MAX));
            let since = parameters.bigint(since);
            let until = parameters.bigint(until);
            format!("(SELECT count(*) FROM {{schema}}.events WHERE {of_kind} AND {time} BETWEEN {since} AND {until})")
        });
        let rooms = if with_rooms { &rooms } else { "0" };
        format!("CASE WHEN has_audiences THEN {public} + {rooms} ELSE {whole} END")
    };

    // The statement returns no row if an expired event is stored.
    let unless = expired_by.map(|now| {
        let now = parameters.bigint(now);
        format!("WHERE NOT EXISTS (SELECT FROM {{schema}}.events WHERE expires <= {now})")
    });
    let sql = format!(
        "SELECT {counted}, last_offset FROM {{schema}}.event_log {}",
        unless.unwrap_or_default()
    );

    let rows = database
        .read_planned(Planner::ByIndex, limit, &sql, &parameters.list())
        .await?;
    Ok(rows.first().map(|row| {
        let count = u64::try_from(row.get::<_, i64>(0)).unwrap_or_default();
        (count.min(filter.limit.unwrap_or(u64::MAX)), row.get(1))
    }))
}
