//! The settings of queues (CQ-11 to CQ-14).
//!
//! A queue's *gate* is one JSON value with its settings and the state of its limits. It decides how many jobs a claim
//! gets. The JSON also records the *owners* of each setting: the apps that declare it, and whether an operator has
//! overridden it.
//!
//! In a *fair* queue, a job that gains its places is put in the next *round*, behind the jobs that are already due, so
//! that serial keys and tenants take turns. The SQL calls a round `turn`.

use esker_coord_api::{
    Controls, Gate, MAX_TURNS_PER_CLAIM, Name, Owners, QueueSettings, ScheduleOptions, SettingOwners,
    SettingsEdit, channels,
};
use rusqlite::{Connection, OptionalExtension, Row, params, types::Type};

use super::{jobs::find_or_add_queue, state::state};
use crate::{Error, Savepoint};

pub(crate) const FIND: &str = "SELECT gate FROM esker_queue_settings WHERE queue_id = ?1";
/// Patches the stored JSON, so that the settings' owners are kept.
const STORE: &str = "INSERT INTO esker_queue_settings VALUES (?1, json_patch('{}', ?2)) ON CONFLICT DO UPDATE SET gate = json_patch(gate, ?2)";
const ALL: &str = "SELECT gate, name FROM esker_queue_settings JOIN esker_queues ON id = queue_id";
/// Returns the gate, and separately its member `settings`, which has the owners. `Gate` has no field for them.
const FIND_WITH_OWNERS: &str =
    "SELECT gate, gate -> 'settings' FROM esker_queue_settings WHERE queue_id = ?1";
const ALL_WITH_OWNERS: &str =
    "SELECT gate, gate -> 'settings', name FROM esker_queue_settings JOIN esker_queues ON id = queue_id";
/// Replaces the record of owners. It is removed first, because a patch would keep entries that are gone.
const STORE_OWNERS: &str = "UPDATE esker_queue_settings \
     SET gate = json_patch(json_remove(gate, '$.settings.owners', '$.settings.overridden', '$.settings.job_options'), \
     json_object('settings', json(?2))) WHERE queue_id = ?1";
const SCHEDULE_OPTIONS: &str = "SELECT name, options FROM esker_schedules INDEXED BY esker_schedules_declared \
     WHERE options GLOB '*\"declared_by\":[[]*'";
/// Returns the number of a queue's claims that have not expired at the time `?2`, and their earliest deadline.
pub(crate) const VALID_CLAIMS: &str = concat!(
    "SELECT count(*), min(claim_expires_at) FROM esker_jobs INDEXED BY esker_jobs_claimed WHERE queue_id = ?1 AND state IN (",
    state!(Processing),
    ", ",
    state!(FinalAttempt),
    ", ",
    state!(ExpiredClaim),
    ") AND claim_expires_at >= ?2"
);
/// Finds the unclaimed jobs (`token IS NULL`) that are due at the time `?2` and have their places, but no round yet.
pub(crate) const WITHOUT_ROUND: &str = "SELECT id FROM esker_job_keys k INDEXED BY esker_job_keys_without_turn \
     CROSS JOIN esker_jobs j ON id = job_id WHERE k.queue_id = ?1 AND ifnull(serial_key, tenant) IS NOT NULL AND waits = 0 \
     AND has_turn = 0 AND tenant_waits IS NOT 1 AND k.run_at <= ?2 AND j.run_at <= ?2 AND token IS NULL ORDER BY k.run_at, job_id";
/// Moves a job's start to the present time `?2`. The round `?3` orders the jobs that were moved in the same second.
const GIVE_ROUND: &str = "UPDATE esker_jobs SET run_at = ?2, turn = ?3 WHERE id = ?1";
/// Notes that a job has its round, so that `WITHOUT_ROUND` does not find it again.
const NOTE_ROUND: &str = "UPDATE esker_job_keys SET has_turn = 1 WHERE job_id = ?1";

pub(crate) fn gate(conn: &Connection, queue: i64) -> rusqlite::Result<Gate> {
    Ok(conn
        .prepare_cached(FIND)?
        .query_one([queue], read)
        .optional()?
        .unwrap_or_default())
}

/// Writes a queue's gate, and keeps the stored owners.
pub(crate) fn store(conn: &Connection, queue: i64, gate: &Gate) -> rusqlite::Result<()> {
    conn.prepare_cached(STORE)?
        .execute(params![queue, gate.to_json()])
        .map(drop)
}

/// Changes a queue's settings and their owners, and returns the new settings.
pub(crate) fn edit(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    edit: &SettingsEdit,
) -> Result<QueueSettings, Error> {
    let conn = tx.connection();
    let id = find_or_add_queue(conn, queue)?;
    let found = conn
        .query_one(FIND_WITH_OWNERS, [id], read_with_owners)
        .optional()?;
    let (mut gate, mut owners) = found.unwrap_or_default();

    owners.apply(&mut gate, edit);
    store(conn, id, &gate)?;
    conn.execute(STORE_OWNERS, params![id, owners.to_options(None)])?;

    // All workers must notice the new settings. Idle ones listen on `queue`, and busy ones on `taken`.
    tx.wake(&channels::queue(queue));
    tx.wake(&channels::taken(queue));
    Ok(gate.settings)
}

/// Returns the settings of all queues.
pub(crate) fn controls(conn: &Connection) -> Result<Controls, Error> {
    let mut controls = Controls::default();
    let mut queues = conn.prepare_cached(ALL)?;
    controls.queues = queues
        .query_map([], |row| Ok((row.get(1)?, read(row)?.settings)))?
        .collect::<Result<_, _>>()?;
    Ok(controls)
}

/// Returns the settings and schedules with the apps that declare them. A schedule's options name its apps.
pub(crate) fn owners(conn: &Connection) -> Result<Owners, Error> {
    let mut all = Owners::default();
    let mut queues = conn.prepare(ALL_WITH_OWNERS)?;
    let mut rows = queues.query([])?;
    while let Some(row) = rows.next()? {
        let (gate, owners) = read_with_owners(row)?;
        all.queues.insert(row.get(2)?, (gate.settings, owners));
    }

    let mut schedules = conn.prepare(SCHEDULE_OPTIONS)?;
    let mut rows = schedules.query([])?;
    while let Some(row) = rows.next()? {
        let (options, _) =
            ScheduleOptions::from_json(row.get::<_, Option<String>>(1)?.as_deref()).unwrap_or_default();
        all.schedules.insert(row.get(0)?, options);
    }
    Ok(all)
}

#[derive(Default)]
pub(crate) struct ValidClaims {
    pub(crate) count: i64,
    pub(crate) first_deadline: Option<i64>,
}

/// Only a concurrency limit needs the claims, so a queue without one gets the default.
pub(crate) fn valid_claims(
    conn: &Connection,
    queue: i64,
    gate: &Gate,
    now: i64,
) -> rusqlite::Result<ValidClaims> {
    if gate.settings.concurrency.is_none() {
        return Ok(ValidClaims::default());
    }
    conn.prepare_cached(VALID_CLAIMS)?.query_one([queue, now], |row| {
        Ok(ValidClaims {
            count: row.get(0)?,
            first_deadline: row.get(1)?,
        })
    })
}

/// Puts the jobs that have gained their places in the next round, behind the jobs that were ready before (CQ-14).
pub(crate) fn assign_round(conn: &Connection, queue: i64, gate: &Gate, now: i64) -> rusqlite::Result<()> {
    let mut find = conn.prepare_cached(WITHOUT_ROUND)?;
    let jobs = find
        .query_map([queue, now], |row| row.get(0))?
        .take(MAX_TURNS_PER_CLAIM);

    for job in jobs.collect::<Result<Vec<i64>, _>>()? {
        conn.prepare_cached(GIVE_ROUND)?
            .execute([job, now, gate.round + 1])?;
        conn.prepare_cached(NOTE_ROUND)?.execute([job])?;
    }
    Ok(())
}

/// Parses the gate in a row's first column.
fn read(row: &Row<'_>) -> rusqlite::Result<Gate> {
    Gate::from_json(row.get_ref(0)?.as_str()?)
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, error.into()))
}

/// Parses a row of `FIND_WITH_OWNERS` or `ALL_WITH_OWNERS`.
fn read_with_owners(row: &Row<'_>) -> rusqlite::Result<(Gate, SettingOwners)> {
    let gate = read(row)?;
    let owners = SettingOwners::from_options(row.get_ref(1)?.as_str_or_null()?);
    Ok((gate, owners))
}
