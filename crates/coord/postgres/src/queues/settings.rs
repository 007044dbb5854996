//! The settings of queues (CQ-11). The functions of `settings.sql` obey them.
//!
//! A row of `queue_settings` is a [`Gate`]. Its column `options` has the [`SettingOwners`], and the settings that have no column of
//! their own.

use esker_coord_api::{
    Controls, Gate, Name, Owners, QueueSettings, Rate, ScheduleOptions, SettingOwners, SettingsEdit,
    channels, settings_from_options, settings_to_options,
};
use esker_db_postgres::{Database, begin_short_waiting};
use tokio_postgres::{Row, types::Type};

use crate::Error;

/// Locks the gate of the queue `$1` until the transaction ends. Claims take the same lock before they update a gate.
const LOCK: &str = "SELECT pg_advisory_xact_lock({schema}.gate_lock($1))";
/// The gate of the queue `$1`, or of all queues if that is null.
const GATES: &str = "SELECT queue, paused, concurrency, rate_jobs, rate_seconds, fair, isolate, slot_second, slot_part, round, options \
    FROM {schema}.queue_settings WHERE queue = $1 OR $1 IS NULL";
/// Writes a queue's gate. The parameters are in the order of the columns of `GATES`.
const STORE: &str = "SELECT {schema}.configure(ROW($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11))";
const SCHEDULE_OPTIONS: &str =
    "SELECT name, options FROM {schema}.schedules WHERE options LIKE '%\"declared_by\":[%'";

/// Applies an edit to a queue's settings and their owners under the gate's lock, and returns the new settings.
pub(crate) async fn edit(
    database: &Database,
    queue: &Name,
    edit: &SettingsEdit,
) -> Result<QueueSettings, Error> {
    // The lock may be held by another transaction, so this wait must not use the connections that the pool reserves.
    let mut transaction = begin_short_waiting(database).await?;
    let name = (&queue.as_str() as _, Type::TEXT);
    transaction.query(LOCK, std::slice::from_ref(&name)).await?;
    let rows = transaction.query(GATES, std::slice::from_ref(&name)).await?;

    let mut gate = rows.first().map_or_default(read);
    // The stored JSON is carried over, with the new owners and settings written into it.
    let earlier: Option<&str> = rows.first().and_then(|row| row.get("options"));
    let mut owners = SettingOwners::from_options(earlier);
    owners.apply(&mut gate, edit);
    let options = settings_to_options(&gate.settings, Some(&owners.to_options(earlier)));

    let settings = gate.settings;
    let row = [
        name,
        (&settings.paused, Type::BOOL),
        (&settings.concurrency, Type::INT8),
        (&settings.rate.map(|rate| rate.jobs), Type::INT8),
        (&settings.rate.map(|rate| rate.seconds), Type::INT8),
        (&settings.fair, Type::BOOL),
        (&settings.isolate, Type::BOOL),
        (&gate.slot_second, Type::INT8),
        (&gate.slot_part, Type::INT8),
        (&gate.round, Type::INT8),
        (&options, Type::TEXT),
    ];
    // The commit wakes the idle workers, which listen on `queue`, and the busy ones, which listen on `taken`.
    transaction.wake(channels::queue(queue));
    transaction.wake(channels::taken(queue));
    transaction.commit_with(STORE, &row).await?;
    Ok(settings)
}

/// Reads the settings of all queues.
pub(crate) async fn controls(database: &Database) -> Result<Controls, Error> {
    let mut controls = Controls::default();
    let gates = database.read(GATES, &[(&None::<&str>, Type::TEXT)]).await?;
    controls.queues = gates
        .iter()
        .map(|row| (row.get("queue"), read(row).settings))
        .collect();
    Ok(controls)
}

/// Reads the owners of all settings and schedules. A schedule's options (`ScheduleOptions`) name its owners.
pub(crate) async fn owners(database: &Database) -> Result<Owners, Error> {
    let mut all = Owners::default();
    for row in database.read(GATES, &[(&None::<&str>, Type::TEXT)]).await? {
        let settings = read(&row).settings;
        let owners = SettingOwners::from_options(row.get("options"));
        all.queues.insert(row.get("queue"), (settings, owners));
    }

    for row in database.read(SCHEDULE_OPTIONS, &[]).await? {
        let (options, _) = ScheduleOptions::from_json(row.get(1)).unwrap_or_default();
        all.schedules.insert(row.get(0), options);
    }
    Ok(all)
}

/// Reads a row of [`GATES`].
fn read(row: &Row) -> Gate {
    let mut gate = Gate {
        settings: settings_from_options(row.get("options")),
        ..Gate::default()
    };

    let settings = &mut gate.settings;
    settings.paused = row.get("paused");
    settings.concurrency = row.get("concurrency");
    settings.rate = row
        .get::<_, Option<i64>>("rate_jobs")
        .map(|jobs| Rate::new(jobs, row.get("rate_seconds")));
    settings.fair = row.get("fair");
    settings.isolate = row.get("isolate");

    gate.slot_second = row.get("slot_second");
    gate.slot_part = row.get("slot_part");
    gate.round = row.get("round");
    gate
}
