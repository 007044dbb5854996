//! Continues the change log after a fail-over, without using an offset twice (STORE-L05).

use esker_db_postgres::{Database, Error};
use esker_events_api::LogPosition;
use tokio_postgres::types::Type;

/// Lets the offsets jump ahead, once for each timeline.
const RESUME: &str = "WITH fork AS (INSERT INTO {schema}.event_forks \
    SELECT last_offset, {schema}.resumed(last_offset) FROM {schema}.event_log WHERE timeline <> {schema}.timeline() FOR UPDATE \
    RETURNING *) \
    UPDATE {schema}.event_log SET last_offset = fork.resumed_at, resumed_at = fork.resumed_at, timeline = {schema}.timeline() \
    FROM fork RETURNING fork.last_offset";

const FORK: &str = "SELECT last_offset FROM {schema}.event_forks WHERE last_offset < $1 AND $1 < resumed_at";

/// Continues the log on the server's timeline, unless another relay has done so.
pub(crate) async fn resume(database: &Database) -> Result<(), Error> {
    if let Some(fork) = database.write(RESUME, &[]).await?.first() {
        let offset: i64 = fork.get(0);
        tracing::warn!(
            offset,
            "PostgreSQL has failed over; any events after this offset are lost, and new offsets jump ahead"
        );
    }
    Ok(())
}

/// The place at which a reader continues, if its position in this log was skipped by a jump.
pub(crate) async fn fork(database: &Database, position: LogPosition) -> Result<Option<LogPosition>, Error> {
    let rows = database
        .read(FORK, &[(&position.removals_after(), Type::INT8)])
        .await?;
    Ok(rows.first().map(|row| {
        let last: i64 = row.get(0);
        LogPosition::start(position.epoch(), last).at(position.offset().min(last))
    }))
}
