//! Locks, which expire and have fencing tokens (CL-*).
//!
//! Waiters take turns in a line, which `line.rs` manages.

mod engine;
mod line;

use esker_coord_api::{LocalName, LockAttempt, Name, channels, lock_channel};
use esker_db_postgres::{Database, Error as DatabaseError};
use tokio_postgres::types::Type;

use crate::{Error, queues::next_time, text::escape};

const TAKE: &str = "SELECT held_fence, held_until, wait_ms FROM {schema}.try_lock($1, $2, $3, $4)";

/// Takes a lock, or gives the time at which its holder loses it.
pub(crate) async fn take(
    database: &Database,
    name: &Name,
    owner: &LocalName,
    ttl: i64,
) -> Result<LockAttempt, Error> {
    let rows = database
        .write(
            TAKE,
            &[
                (&database.now(), Type::INT8),
                (&name.as_str(), Type::TEXT),
                (&escape(owner.as_str()), Type::TEXT),
                (&ttl, Type::INT8),
            ],
        )
        .await?;

    let row = rows.first().ok_or(DatabaseError::Lost)?;
    let until = next_time(row.get(1), row.get(2)).ok_or(DatabaseError::Lost)?;
    Ok(match row.get(0) {
        Some(fence) => LockAttempt::Held { fence, until },
        None => LockAttempt::HeldByOther(until),
    })
}

/// `after` adds seconds without overflow.
const RENEW: &str = "UPDATE {schema}.locks l SET expires_at = {schema}.after(c.now_s, $4), ttl = $4 \
    FROM (SELECT {schema}.clock($1) AS now_s OFFSET 0) c \
    WHERE l.name = $2 AND l.fence = $3 AND l.owner IS NOT NULL AND l.expires_at > c.now_s RETURNING 1";

/// Makes a lock expire in `ttl` seconds. Returns `false` if it is no longer held with this fence.
pub(crate) async fn renew(database: &Database, name: &Name, fence: i64, ttl: i64) -> Result<bool, Error> {
    let rows = database
        .write(
            RENEW,
            &[
                (&database.now(), Type::INT8),
                (&name.as_str(), Type::TEXT),
                (&fence, Type::INT8),
                (&ttl, Type::INT8),
            ],
        )
        .await?;
    Ok(!rows.is_empty())
}

const RELEASE: &str = "SELECT {schema}.release_lock($1, $2, $3)";

/// Releases a lock. Its row stays, so that the next holder gets a greater fence. Returns `false` if it was not held
/// with this fence.
pub(crate) async fn release(database: &Database, name: &Name, fence: i64) -> Result<bool, Error> {
    let rows = database
        .write(
            RELEASE,
            &[
                (&database.now(), Type::INT8),
                (&name.as_str(), Type::TEXT),
                (&fence, Type::INT8),
            ],
        )
        .await?;

    // Null means that the lock was not held under this fence.
    let has_waiters: Option<bool> = rows.first().ok_or(DatabaseError::Lost)?.get(0);
    let Some(has_waiters) = has_waiters else {
        return Ok(false);
    };

    // Notify the processes in the lock's line. `released` adds a channel only for the lock of the scheduler.
    let line = has_waiters.then(|| lock_channel(name));
    for channel in channels::released(name).into_iter().chain(line) {
        database.wake([channel]);
    }
    Ok(true)
}
