//! Stores, lists and pauses schedules (CD-*). Each change wakes the leader, which runs `firing.rs`.

mod engine;
mod firing;

use std::time::Duration;

use esker_coord_api::{
    CheckedSchedule, Name, Payload, ScheduleOptions, ScheduleQuery, Spec, StoredSchedule, channels,
};
use esker_db_postgres::{Database, Planner};
use tokio_postgres::{Row, types::Type};

use crate::{Error, queues::job::first_value, streams::MAX_BYTES};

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
        None => Ok(first_value(
            &database.read("SELECT {schema}.clock(NULL)", &[]).await?,
        )?),
    }
}

/// Adds or changes a schedule, and returns its next boundary. The boundary moves only if the specification changes.
pub(crate) async fn set(database: &Database, schedule: &CheckedSchedule) -> Result<Option<i64>, Error> {
    let row = schedule.to_json(now(database).await?);
    let rows = database.write(STORE_QUIETLY, &[(&row, Type::TEXT)]).await?;
    database.wake([channels::schedules()]);
    Ok(first_value(&rows)?)
}

/// Removes a schedule, and returns whether it existed.
pub(crate) async fn remove(database: &Database, name: &Name) -> Result<bool, Error> {
    let rows = database
        .write(REMOVE_QUIETLY, &[(&name.as_str(), Type::TEXT)])
        .await?;
    let existed: bool = first_value(&rows)?;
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

    let spec = row.get::<_, &str>(0).parse::<Spec>().ok();
    let stored_next: i64 = row.get(1);
    let was_paused: bool = row.get(2);
    let now: i64 = row.get(3);
    // A resumed schedule skips the boundaries that passed while it was paused. Any other keeps its next boundary.
    let next = match spec {
        Some(spec) if was_paused && !paused => spec.catch_up(stored_next, now).next,
        _ => stored_next,
    };

    transaction.wake(channels::schedules());
    transaction
        .commit_with(
            PAUSE,
            &[(&name, Type::TEXT), (&paused, Type::BOOL), (&next, Type::INT8)],
        )
        .await?;
    Ok(true)
}
