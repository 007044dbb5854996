//! The line of a lock's waiters (CL-05, CL-06). This file only calls the SQL functions of `line.sql`, which have the logic.

use esker_coord_api::{
    LocalName, LockReply, LockRequest, MAX_PRUNED_WAITERS, MAX_WAITERS_AHEAD, Name, Result, WAITER_TTL_S,
    lock_channel,
};
use esker_db_postgres::{Database, Error as DatabaseError};
use tokio_postgres::types::Type;

use crate::{Error, queues::next_time, text::escape};

/// Makes one request, and returns one row:
///
/// - `held_fence`: the lock's fence if the waiter has the lock.
/// - `held_until`, `wait_ms`: the time at which the lock expires, and the wait until then. Null if it is free.
/// - `last_fence`: the fence of the latest holder. Null if the lock was never taken.
/// - `ahead`: the number of waiters ahead, counted up to `MAX_WAITERS_AHEAD`.
/// - `wakes`: true if the waiter has overtaken others, so that the line must be woken.
///
/// A request that joins the line or renews its place also deletes up to `MAX_PRUNED_WAITERS` expired waiters.
const REQUEST: &str = "SELECT held_fence, held_until, wait_ms, last_fence, ahead, wakes \
    FROM {schema}.request_lock($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// Takes the lock if it is this waiter's turn. Otherwise adds the waiter to the line, or renews its place.
pub(super) async fn request_lock(database: &Database, request: &LockRequest) -> Result<LockReply, Error> {
    let rows = database
        .write(
            REQUEST,
            &[
                (&database.now(), Type::INT8),
                (&request.name.as_str(), Type::TEXT),
                (&escape(request.owner.as_str()), Type::TEXT),
                (&request.ttl, Type::INT8),
                (&request.waiter, Type::INT8),
                (&request.overtakes_after, Type::INT8),
                (&WAITER_TTL_S, Type::INT8),
                (&i64::from(MAX_WAITERS_AHEAD), Type::INT8),
                (&i64::from(MAX_PRUNED_WAITERS), Type::INT8),
            ],
        )
        .await?;

    let row = rows.first().ok_or(DatabaseError::Lost)?;
    if row.get("wakes") {
        database.wake([lock_channel(&request.name)]);
    }

    let ahead = u32::try_from(row.get::<_, i64>("ahead")).unwrap_or(MAX_WAITERS_AHEAD);
    let until = next_time(row.get("held_until"), row.get("wait_ms"));
    // A fence means that the waiter has the lock. Without an expiry, the lock is free but reserved for another
    // waiter.
    Ok(match (row.get("held_fence"), until) {
        (Some(fence), Some(until)) => LockReply::Held { fence, until },
        (_, Some(expiry)) => LockReply::HeldByOther { expiry, ahead },
        (_, None) => LockReply::Reserved {
            last_fence: row.get::<_, Option<i64>>("last_fence").unwrap_or(0),
            ahead,
        },
    })
}

/// Returns `true` if the line must be woken, because the lock is free and others wait for it.
const CANCEL: &str = "SELECT {schema}.cancel_lock_request($1, $2, $3, $4)";

/// Removes a waiter from the line, and releases the lock if `holder` has it. Wakes the line if the lock is free.
pub(super) async fn cancel(
    database: &Database,
    name: &Name,
    waiter: i64,
    holder: Option<&LocalName>,
) -> Result<(), Error> {
    let rows = database
        .write(
            CANCEL,
            &[
                (&database.now(), Type::INT8),
                (&name.as_str(), Type::TEXT),
                (&waiter, Type::INT8),
                (&holder.map(|holder| escape(holder.as_str())), Type::TEXT),
            ],
        )
        .await?;

    if rows.first().is_some_and(|row| row.get(0)) {
        database.wake([lock_channel(name)]);
    }
    Ok(())
}
