//! Continues the change log after a fail-over or a restore, without using an offset twice (STORE-L05).
//!
//! A promoted standby or a restored dump may lack commits whose offsets readers have already seen. The *timeline* is
//! a number that changes with each promotion and restore, and the log records the one on which it last grew. Before
//! the log grows on another timeline, its offsets *jump* far ahead. The table `event_forks` records each jump, so that
//! a reader whose position was skipped can continue at the last offset before it.

use std::sync::atomic::Ordering::Relaxed;

use esker_db_postgres::{Database, Error};
use esker_events_api::LogPosition;
use tokio_postgres::types::Type;

use crate::shared::SharedState;

/// Begins a new timeline if the log ends before an offset that was seen.
const REWIND: &str = "SELECT {schema}.rewind() FROM {schema}.event_log \
    WHERE last_offset < $1 AND timeline = {schema}.timeline()";

/// Lets the offsets jump ahead if the server is on a new timeline, and records the jump. The SQL function `resumed`
/// gives the new offset: the current time in microseconds, which is above every lost offset. Returns the last offset
/// before the jump, or no row if there was no jump.
const RESUME: &str = "WITH fork AS (INSERT INTO {schema}.event_forks \
    SELECT last_offset, {schema}.resumed(greatest(last_offset, $1)) \
    FROM {schema}.event_log WHERE timeline <> {schema}.timeline() FOR UPDATE \
    RETURNING *) \
    UPDATE {schema}.event_log SET last_offset = fork.resumed_at, resumed_at = fork.resumed_at, timeline = {schema}.timeline() \
    FROM fork RETURNING fork.last_offset";

/// The offset before the jump that has skipped the offset `$1`, if one has.
const FORK: &str = "SELECT last_offset FROM {schema}.event_forks WHERE last_offset < $1 AND $1 < resumed_at";

/// Continues the log on the server's timeline, unless another relay has done so. `seen` is an offset that the log
/// once had. If the log ends before it, the offsets jump even on the same timeline.
pub(crate) async fn resume(database: &Database, seen: i64) -> Result<(), Error> {
    database.write(REWIND, &[(&seen, Type::INT8)]).await?;
    if let Some(fork) = database.write(RESUME, &[(&seen, Type::INT8)]).await?.first() {
        let offset: i64 = fork.get(0);
        tracing::info!(
            offset,
            "PostgreSQL has a new primary or was restored, so offsets jump ahead from this one"
        );
    }
    Ok(())
}

impl SharedState {
    /// Warns once if a jump has skipped an offset that this process has seen (STORE-L09). Only such a process can know
    /// that events were lost.
    pub(crate) async fn warn_if_lost(&self, seen: i64) {
        let Ok(forks) = self.database.read(FORK, &[(&seen, Type::INT8)]).await else {
            return;
        };
        if let Some(fork) = forks.first()
            && self.reported_loss.swap(seen, Relaxed) != seen
        {
            let offset: i64 = fork.get(0);
            tracing::warn!(
                offset,
                seen,
                "PostgreSQL has failed over or was restored, and the events after this offset are lost"
            );
        }
    }
}

/// The position at which a reader continues, if its position in this log was skipped by a jump.
pub(crate) async fn fork(database: &Database, position: LogPosition) -> Result<Option<LogPosition>, Error> {
    let rows = database
        .read(FORK, &[(&position.removals_after(), Type::INT8)])
        .await?;
    Ok(rows.first().map(|row| position.before_fork(row.get(0))))
}
