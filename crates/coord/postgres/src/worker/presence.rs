//! The registry of live workers (CI-12).
//!
//! A worker registers again periodically, which updates its `seen_at`. An entry is stale once that time is more than
//! `WORKER_TTL_S` away from the present, in either direction, because the clock may be set back.

use esker_coord_api::WORKER_TTL_S;
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use crate::Error;

/// The deletion runs last and waits for no row, so two workers cannot deadlock over each other's entries.
const REGISTER: &str = "WITH stale AS (DELETE FROM {schema}.workers WHERE id = ANY (ARRAY( \
        SELECT id FROM {schema}.workers WHERE id <> $3 AND abs(seen_at - {schema}.clock($1)) > $2 FOR UPDATE SKIP LOCKED))) \
    INSERT INTO {schema}.workers SELECT $3, now_s, now_s, $4 FROM {schema}.clock($1) AS now_s \
    ON CONFLICT (id) DO UPDATE SET seen_at = excluded.seen_at";
const UNREGISTER: &str = "DELETE FROM {schema}.workers WHERE id = $1";
const LIST: &str =
    "SELECT description, started_at FROM {schema}.workers WHERE abs(seen_at - {schema}.clock($1)) <= $2";

/// Adds or refreshes a worker's entry, and deletes the stale entries of other workers.
pub(crate) async fn register(database: &Database, id: i64, description: &str) -> Result<(), Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&WORKER_TTL_S as _, Type::INT8),
        (&id as _, Type::INT8),
        (&description as _, Type::TEXT),
    ];
    database.write(REGISTER, &parameters).await?;
    Ok(())
}

pub(crate) async fn unregister(database: &Database, id: i64) -> Result<(), Error> {
    database.write(UNREGISTER, &[(&id, Type::INT8)]).await?;
    Ok(())
}

/// Returns the description (JSON) and the start time of each live worker.
pub(crate) async fn list(database: &Database) -> Result<Vec<(String, i64)>, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&WORKER_TTL_S as _, Type::INT8),
    ];
    let rows = database.read(LIST, &parameters).await?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}
