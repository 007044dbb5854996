//! Moves back the claims and schedules that lie in the future because the clock was set back (CX-14).
//!
//! Without this correction, a claim would last longer by as much as the clock was set back, and a schedule would pause that long.

use esker_coord_api::{CLOCK_TOLERANCE, Name, channels, rewind_schedule};
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use crate::Error;

/// Restarts at the current time each claim of queue `$2` that began more than `$3` seconds in the future. Returns an
/// empty row for each. The three kinds of claims are searched apart, because each has its own index.
///
/// The clock is read after the snapshot is taken, so a claim that was just made cannot appear to be in the future.
const CUT_LEASES: &str = "WITH c AS MATERIALIZED (SELECT {schema}.clock($1) AS now_s), \
    claims AS (UPDATE {schema}.jobs j \
        SET claimed_at = now_s, state = {schema}.state_of(j), \
            claim_expires_at = least({schema}.deadline(j), {schema}.after(now_s, j.visibility_timeout_s)) \
        FROM c WHERE j.id IN (SELECT id FROM {schema}.jobs WHERE queue = $2 AND state = 'processing' \
                AND claimed_at - $3 > now_s \
            UNION ALL SELECT id FROM {schema}.jobs WHERE queue = $2 AND state = 'final_attempt' \
                AND claimed_at - $3 > now_s \
            UNION ALL SELECT unnest(jobs) FROM {schema}.batch_claims WHERE queue = $2 AND claimed_at - $3 > now_s) \
        AND j.claimed_at - $3 > now_s RETURNING 1) \
    SELECT FROM claims";

/// Lists each schedule's name, its rule of when it is due, and its next due time, along with the current time.
const SCHEDULES: &str = "SELECT name, spec, next_at, {schema}.clock($1) FROM {schema}.schedules";
/// Changes nothing if another process has moved the schedule since it was read.
const MOVE_SCHEDULE: &str = "UPDATE {schema}.schedules SET next_at = $3 WHERE name = $1 AND next_at = $2";

/// Shortens a queue's claims that began in the future. If there were any, it wakes the queue's workers, because those
/// claims expire earlier than the workers expect.
pub(crate) async fn shorten_future_claims(database: &Database, queue: &Name) -> Result<(), Error> {
    let cut = database
        .write(
            CUT_LEASES,
            &[
                (&database.now(), Type::INT8),
                (&queue.as_str(), Type::TEXT),
                (&CLOCK_TOLERANCE, Type::INT8),
            ],
        )
        .await?;
    database.wake((!cut.is_empty()).then(|| channels::queue(queue)));
    Ok(())
}

/// Moves back each due time that is impossibly far ahead. Skips schedules that this version cannot parse.
pub(crate) async fn rewind_schedules(database: &Database) -> Result<(), Error> {
    for row in database.read(SCHEDULES, &[(&database.now(), Type::INT8)]).await? {
        let name: &str = row.get(0);
        let spec = row.get::<_, &str>(1).parse().ok();
        let stored: i64 = row.get(2);
        if let Some(next) = spec.and_then(|spec| rewind_schedule(&spec, stored, row.get(3))) {
            let parameters = [
                (&name as _, Type::TEXT),
                (&stored as _, Type::INT8),
                (&next as _, Type::INT8),
            ];
            database.write(MOVE_SCHEDULE, &parameters).await?;
        }
    }
    Ok(())
}
