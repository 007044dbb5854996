//! A queue's dead jobs: how expired jobs join them, and how they are revived or deleted.

use esker_coord_api::{Name, channels};
use esker_db_postgres::{Database, Parameter};
use tokio_postgres::types::Type;

use super::job::first_value;
use crate::Error;

const SWEEP: &str = "SELECT {schema}.sweep($1, $2)";

/// Moves the queue's expired jobs to the dead ones, and deletes dead jobs past their retention. Returns the number
/// of jobs that have died.
pub(crate) async fn sweep(database: &Database, queue: &Name) -> Result<u64, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
    ];
    let died = change_rows(database, SWEEP, &parameters).await?;
    database.note_dead_rows("jobs", died);
    if died > 0 {
        database.wake([channels::taken(queue)]);
    }
    Ok(died)
}

const REDRIVE: &str = "SELECT {schema}.redrive($1, $2, NULL)";

/// Makes all dead jobs of the queue pending again.
pub(crate) async fn redrive_all(database: &Database, queue: &Name) -> Result<u64, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
    ];
    // The statement waits for a transaction that has enqueued a job with the same unique key.
    let moved = first_value::<i64>(&database.write_waiting(REDRIVE, &parameters).await?)?.unsigned_abs();
    if moved > 0 {
        database.wake([channels::queue(queue)]);
    }
    Ok(moved)
}

/// `forget_jobs` deletes the saved workflow steps of the deleted jobs.
const PURGE: &str = "WITH purged AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1 RETURNING id) \
    SELECT count(*), {schema}.forget_jobs(array_agg(id)) FROM purged";

/// Deletes all dead jobs of the queue.
pub(crate) async fn purge(database: &Database, queue: &Name) -> Result<u64, Error> {
    change_rows(database, PURGE, &[(&queue.as_str(), Type::TEXT)]).await
}

const DELETE_DEAD: &str = "WITH deleted AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1 AND id = $2 RETURNING id) \
    SELECT count(*), {schema}.forget_jobs(array_agg(id)) FROM deleted";

/// Deletes one dead job, and returns whether the queue had it.
pub(crate) async fn delete_dead(database: &Database, queue: &Name, id: i64) -> Result<bool, Error> {
    let deleted = change_rows(
        database,
        DELETE_DEAD,
        &[(&queue.as_str(), Type::TEXT), (&id, Type::INT8)],
    )
    .await?;
    Ok(deleted > 0)
}

/// Runs a statement that returns the number of rows that it changed.
async fn change_rows(
    database: &Database,
    template: &str,
    parameters: &[Parameter<'_>],
) -> Result<u64, Error> {
    let rows = database.write(template, parameters).await?;
    Ok(u64::try_from(first_value::<i64>(&rows)?).unwrap_or(0))
}
