//! Reads what `ended.sql` keeps of jobs that have ended.

use esker_coord_api::{AbsenceReason, BlockedKeys};
use esker_db_postgres::Database;
use tokio_postgres::{Row, types::Type};

use crate::Error;

const ABSENCE: &str = "SELECT {schema}.last_job_id(), \
    EXISTS (SELECT FROM {schema}.removed_jobs WHERE cause = 'cancelled' AND job_id = $1), {schema}.end_is_unclear($1)";
const BLOCKED_KEYS: &str = "SELECT DISTINCT ON (queue) queue, count(*) OVER (PARTITION BY queue), id, serial_key \
    FROM {schema}.dead_jobs WHERE holds_key ORDER BY queue, id";

pub(crate) async fn absence(database: &Database, id: i64) -> Result<AbsenceReason, Error> {
    let rows = database.read(ABSENCE, &[(&id, Type::INT8)]).await?;
    let absence = |row: &Row| AbsenceReason::of(id, row.get(0), row.get(1), row.get(2));
    Ok(rows.first().map_or(AbsenceReason::Unknown, absence))
}

pub(crate) async fn blocked_keys(database: &Database) -> Result<Vec<BlockedKeys>, Error> {
    let read = |row: &Row| BlockedKeys {
        queue: row.get(0),
        count: row.get(1),
        job: row.get(2),
        key: row.get(3),
    };
    Ok(database.read(BLOCKED_KEYS, &[]).await?.iter().map(read).collect())
}
