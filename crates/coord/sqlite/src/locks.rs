//! Locks, which expire and have fencing tokens (CL-*).
//!
//! A release only clears the owner. The row stays, so that the next holder gets a greater fence.
//!
//! A holder identifies itself by its fence when it renews or releases the lock. `line.rs` has the queue of waiters.
//!
//! If the clock is set back, a stored expiry can lie much more than the lock's `ttl` ahead. The next attempt on the
//! lock then *cuts* the expiry to `now + ttl` (CX-14).

mod engine;
pub(crate) mod line;

use esker_coord_api::{LocalName, LockAttempt, Name, NextTime, channels, cut_lease};
use rusqlite::{Connection, OptionalExtension, params};

use crate::{Error, Savepoint};

/// Selects the lock `?1` if it is held at the time `?2`.
pub(crate) const FIND: &str = "SELECT fence, owner, expires_at, ttl FROM esker_locks \
     WHERE name = ?1 AND owner IS NOT NULL AND expires_at > ?2";
/// Takes a free lock, and returns its new fence.
///
/// Restoring a backup loses the later commits, whose fences must not be used again. So the store then advances its
/// counters, and records the new level as `jumped_to` (otherwise 0) in the only row of `esker_history`. A lock with a
/// new name starts above that level, because the restore may have lost a lock with the same name (CX-12).
pub(crate) const TAKE: &str = "INSERT INTO esker_locks (name, fence, owner, expires_at, ttl) \
     SELECT ?1, jumped_to + 1, ?2, ?3, ?4 FROM esker_history WHERE one = 1 \
     ON CONFLICT DO UPDATE SET fence = fence + 1, owner = excluded.owner, expires_at = excluded.expires_at, \
     ttl = excluded.ttl RETURNING fence";
pub(crate) const RENEW: &str = "UPDATE esker_locks SET expires_at = ?4, ttl = ?5 \
     WHERE name = ?1 AND fence = ?2 AND owner IS NOT NULL AND expires_at > ?3";
pub(crate) const RELEASE: &str = "UPDATE esker_locks SET owner = NULL \
     WHERE name = ?1 AND fence = ?2 AND owner IS NOT NULL AND expires_at > ?3";

/// Counts an acquisition, so that its loss can be noticed. The store detects lost commits by counting its writes. Most
/// writes are counted through the wakes that they send, but an acquisition sends none (CX-12).
const TICK: &str = "UPDATE esker_history SET ticks = ticks + 1";
/// Shortens a lock whose expiry is too far ahead, because the clock was set back.
const CUT: &str = "UPDATE esker_locks SET expires_at = ?2 WHERE name = ?1";

/// A lock that is held, as one owner finds it.
struct HeldLock {
    attempt: LockAttempt,
    /// Set if the clock was set back. The caller must store it.
    cut_expiry: Option<i64>,
}

/// Returns `None` if the lock is free.
fn find(conn: &Connection, name: &Name, owner: &LocalName, now: i64) -> Result<Option<HeldLock>, Error> {
    let held: Option<(i64, String, i64, Option<i64>)> = conn
        .prepare_cached(FIND)?
        .query_one(params![name.as_str(), now], |row| row.try_into())
        .optional()?;

    Ok(held.map(|(fence, holder, end, ttl)| {
        let cut_expiry = ttl.and_then(|ttl| cut_lease(end, ttl, now));
        let until = NextTime::new(cut_expiry.unwrap_or(end), now);
        let attempt = if holder == owner.as_str() {
            LockAttempt::Held { fence, until }
        } else {
            LockAttempt::HeldByOther(until)
        };
        HeldLock { attempt, cut_expiry }
    }))
}

/// The read-only fast path of `try_lock`. Returns `HeldByOther` if another owner holds the lock and its expiry needs no
/// cut.
///
/// Returns `None` if the caller must run `try_lock` in a write. That includes the case that `owner` already holds the
/// lock, because only a write waits until the fence is durable.
pub(crate) fn holder(
    conn: &Connection,
    name: &Name,
    owner: &LocalName,
    now: i64,
) -> Result<Option<LockAttempt>, Error> {
    let found = find(conn, name, owner, now)?;
    let is_final =
        |held: &HeldLock| held.cut_expiry.is_none() && matches!(held.attempt, LockAttempt::HeldByOther(_));
    Ok(found.filter(is_final).map(|held| held.attempt))
}

/// Takes the lock if it is free or has expired. The new fence is greater than every earlier one (CL-03).
pub(crate) fn try_lock(
    conn: &Connection,
    name: &Name,
    owner: &LocalName,
    ttl: i64,
    now: i64,
) -> Result<LockAttempt, Error> {
    if let Some(held) = find(conn, name, owner, now)? {
        if let Some(end) = held.cut_expiry {
            conn.execute(CUT, params![name.as_str(), end])?;
        }
        return Ok(held.attempt);
    }

    let until = now.saturating_add(ttl);
    let taken = params![name.as_str(), owner.as_str(), until, ttl];
    let fence = conn.prepare_cached(TAKE)?.query_one(taken, |row| row.get(0))?;
    conn.prepare_cached(TICK)?.execute([])?;

    let until = NextTime::new(until, now);
    Ok(LockAttempt::Held { fence, until })
}

/// Lets the lock expire `ttl` seconds from now, unless it has expired already.
pub(crate) fn renew(conn: &Connection, name: &Name, fence: i64, ttl: i64, now: i64) -> Result<bool, Error> {
    let until = now.saturating_add(ttl);
    let renewed = conn
        .prepare_cached(RENEW)?
        .execute(params![name.as_str(), fence, now, until, ttl])?;
    Ok(renewed > 0)
}

/// Releases the lock, unless it has expired already.
pub(crate) fn release(tx: &mut Savepoint<'_>, name: &Name, fence: i64, now: i64) -> Result<bool, Error> {
    let released = tx
        .connection()
        .prepare_cached(RELEASE)?
        .execute(params![name.as_str(), fence, now])?;
    if released == 0 {
        return Ok(false);
    }

    // Only one lock has a channel for its releases: the lock that elects the process that fires schedules.
    if let Some(channel) = channels::released(name) {
        tx.wake(&channel);
    }

    line::wake(tx, name, now)?;
    Ok(true)
}

/// Returns `true` if the lock is held with this fence.
pub(crate) fn is_held(conn: &Connection, name: &Name, fence: i64, now: i64) -> Result<bool, Error> {
    let held = conn
        .prepare_cached(FIND)?
        .query_one(params![name.as_str(), now], |row| row.get::<_, i64>(0))
        .optional()?;
    Ok(held == Some(fence))
}
