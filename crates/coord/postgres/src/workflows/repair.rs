//! What an operator does about a job that is stuck (CP-10, CP-12, CI-05). The functions are in `worker/maintenance.sql`.
//!
//! Each Rust function calls the SQL function of the same name.

use esker_coord_api::{Name, StepReset};
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use crate::{Error, queues::job::first_value};

const REDRIVE_FROM: &str = "SELECT {schema}.redrive_from($1, $2, $3, $4, $5)";

/// Makes a dead job pending again, and resets some of its steps. Returns whether it did.
pub(crate) async fn redrive_from(
    database: &Database,
    queue: &Name,
    id: i64,
    reset: &StepReset,
) -> Result<bool, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&id as _, Type::INT8),
        (&reset.forget as _, Type::TEXT_ARRAY),
        (&reset.reopen as _, Type::TEXT_ARRAY),
    ];
    Ok(first_value(
        &database.write_waiting(REDRIVE_FROM, &parameters).await?,
    )?)
}

const RUN_NOW: &str = "SELECT {schema}.run_now($1, $2, $3)";

/// Makes a scheduled or sleeping job due now. Returns `false` if the queue has no such job.
pub(crate) async fn run_now(database: &Database, queue: &Name, id: i64) -> Result<bool, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&id as _, Type::INT8),
    ];
    Ok(first_value(&database.write_waiting(RUN_NOW, &parameters).await?)?)
}

pub(crate) const CANCEL_WITH_CHILDREN: &str = "SELECT {schema}.cancel_with_children($1, $2)";

/// Cancels a job and all its descendants, and returns the number of cancelled jobs.
pub(crate) async fn cancel_with_children(database: &Database, queue: &Name, id: i64) -> Result<u64, Error> {
    let parameters = [(&queue.as_str() as _, Type::TEXT), (&id as _, Type::INT8)];
    let rows = database.write_waiting(CANCEL_WITH_CHILDREN, &parameters).await?;

    let cancelled = first_value::<i64>(&rows)?.unsigned_abs();
    database.note_dead_rows("jobs", cancelled);
    Ok(cancelled)
}
