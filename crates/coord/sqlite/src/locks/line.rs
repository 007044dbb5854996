//! The lines in which the waiters for locks take turns (CL-05).
//!
//! Each waiter has an entry with a ticket. It is *present* until that entry expires or an overtaking waiter marks it as
//! absent. Most requests change nothing, so they are answered by a read, without SQLite's write lock.
//!
//! The lowest present ticket gets a free lock, which is *reserved* for it until then. If the lock stays reserved for
//! too long, a later waiter *overtakes*: it takes the lock, and marks all waiters as absent. Those that are alive
//! become present again with their next request, and keep their tickets (CL-06).
//!
//! An unchanged fence shows that nobody has taken the lock.

use esker_coord_api::{
    LocalName, LockAttempt, LockReply, LockRequest, MAX_PRUNED_WAITERS, MAX_WAITERS_AHEAD, Name, Result,
    WAITER_TTL_S, lock_channel,
};
use rusqlite::{Connection, OptionalExtension, params};

use super::{HeldLock, find, try_lock};
use crate::{Error, Savepoint};

/// Selects a waiter's ticket, and whether it will still be present at the time `?3`.
pub(crate) const PLACE: &str = "SELECT ticket, NOT is_absent AND expires_at > ?3 FROM esker_lock_waiters \
     WHERE name = ?1 AND waiter = ?2";
/// Selects a row for each waiter before the ticket `?2` that is present at the time `?3`.
pub(crate) const AHEAD: &str = "SELECT 1 FROM esker_lock_waiters INDEXED BY esker_lock_waiters_line \
     WHERE name = ?1 AND ticket < ?2 AND NOT is_absent AND expires_at > ?3";
/// Adds a waiter at the end of the line, or extends its entry.
pub(crate) const JOIN: &str = "INSERT INTO esker_lock_waiters (name, waiter, ticket, expires_at, is_absent) \
     VALUES (?1, ?2, (SELECT ifnull(max(ticket), 0) + 1 FROM esker_lock_waiters WHERE name = ?1), ?3, 0) \
     ON CONFLICT DO UPDATE SET expires_at = excluded.expires_at, is_absent = 0";
/// SQLite searches no key for a row value whose own subquery has a `LIMIT`.
pub(crate) const PRUNE: &str = "DELETE FROM esker_lock_waiters WHERE (name, waiter) IN \
     (SELECT * FROM (SELECT name, waiter FROM esker_lock_waiters WHERE expires_at <= ?1 LIMIT ?2))";
pub(crate) const LEAVE: &str = "DELETE FROM esker_lock_waiters WHERE name = ?1 AND waiter = ?2";
pub(crate) const MARK_ABSENT: &str = "UPDATE esker_lock_waiters SET is_absent = 1 WHERE name = ?1";
pub(crate) const RELEASE_OWNER: &str = "UPDATE esker_locks SET owner = NULL WHERE name = ?1 AND owner = ?2";
const LAST_FENCE: &str = "SELECT fence FROM esker_locks WHERE name = ?1";

/// A waiter's place in its line. One that has not joined comes last.
struct PlaceInLine {
    /// The number of present waiters before this one, up to `MAX_WAITERS_AHEAD`.
    ahead: u32,
    has_entry: bool,
    /// `true` if the waiter is present, and its entry needs no extension yet.
    is_current: bool,
}

impl PlaceInLine {
    fn of(conn: &Connection, request: &LockRequest, now: i64) -> Result<Self, Error> {
        // An entry is extended once half of its lifetime has passed.
        let half_life = now.saturating_add(WAITER_TTL_S / 2);
        let entry: Option<(i64, bool)> = conn
            .prepare_cached(PLACE)?
            .query_one(params![request.name.as_str(), request.waiter, half_life], |row| {
                row.try_into()
            })
            .optional()?;

        let (ticket, is_current) = entry.unwrap_or((i64::MAX, false));
        Ok(Self {
            ahead: count_present(conn, &request.name, ticket, now, MAX_WAITERS_AHEAD)?,
            has_entry: entry.is_some(),
            is_current,
        })
    }
}

/// Counts the present waiters before a ticket, up to `most`.
fn count_present(conn: &Connection, name: &Name, ticket: i64, now: i64, most: u32) -> Result<u32, Error> {
    let mut statement = conn.prepare_cached(AHEAD)?;
    let mut rows = statement.query(params![name.as_str(), ticket, now])?;
    let mut count = 0;
    while count < most && rows.next()?.is_some() {
        count += 1;
    }
    Ok(count)
}

/// Returns the answer for a waiter that has to wait, or `None` if the lock's row has to be written.
fn reply_while_waiting(
    conn: &Connection,
    request: &LockRequest,
    ahead: u32,
    now: i64,
) -> Result<Option<LockReply>, Error> {
    Ok(match find(conn, &request.name, &request.owner, now)? {
        Some(HeldLock {
            attempt: LockAttempt::HeldByOther(expiry),
            cut_expiry: None,
        }) => Some(LockReply::HeldByOther { expiry, ahead }),
        // The lock is free, but reserved for those ahead, unless this waiter may overtake them.
        None if ahead > 0 => {
            let last_fence = conn
                .prepare_cached(LAST_FENCE)?
                .query_one([request.name.as_str()], |row| row.get(0))
                .optional()?
                .unwrap_or(0);
            (!request.has_turn(ahead, last_fence)).then_some(LockReply::Reserved { last_fence, ahead })
        }
        // The waiter may take the lock, or its owner has it already, or the expiry must be corrected.
        _ => None,
    })
}

/// Answers a request that changes nothing, without the write lock. Returns `None` if the request needs a write.
pub(super) fn read_reply(
    conn: &Connection,
    request: &LockRequest,
    now: i64,
) -> Result<Option<LockReply>, Error> {
    let place = PlaceInLine::of(conn, request, now)?;
    Ok(reply_while_waiting(conn, request, place.ahead, now)?.filter(|_| place.is_current))
}

/// Answers a request in a write: the waiter takes the lock and leaves the line, or its entry is written.
pub(super) fn write_reply(
    tx: &mut Savepoint<'_>,
    request: &LockRequest,
    now: i64,
) -> Result<LockReply, Error> {
    let conn = tx.connection();
    let name = request.name.as_str();
    let PlaceInLine { ahead, has_entry, .. } = PlaceInLine::of(conn, request, now)?;
    // If this request takes the lock although it was free with waiters ahead, it overtakes them.
    let overtakes = ahead > 0 && find(conn, &request.name, &request.owner, now)?.is_none();

    let reply = match reply_while_waiting(conn, request, ahead, now)? {
        Some(reply) => reply,
        None => match try_lock(conn, &request.name, &request.owner, request.ttl, now)? {
            LockAttempt::Held { fence, until } => LockReply::Held { fence, until },
            LockAttempt::HeldByOther(expiry) => LockReply::HeldByOther { expiry, ahead },
        },
    };

    if !matches!(reply, LockReply::Held { .. }) {
        let expires_at = now.saturating_add(WAITER_TTL_S);
        conn.prepare_cached(JOIN)?
            .execute(params![name, request.waiter, expires_at])?;
        conn.prepare_cached(PRUNE)?
            .execute(params![now, MAX_PRUNED_WAITERS])?;
        return Ok(reply);
    }

    if has_entry {
        conn.prepare_cached(LEAVE)?
            .execute(params![name, request.waiter])?;
    }
    if overtakes {
        conn.prepare_cached(MARK_ABSENT)?.execute([name])?;
        tx.wake(&lock_channel(&request.name));
    }
    Ok(reply)
}

/// Wakes the line, if a waiter is present.
pub(super) fn wake(tx: &mut Savepoint<'_>, name: &Name, now: i64) -> Result<(), Error> {
    if count_present(tx.connection(), name, i64::MAX, now, 1)? > 0 {
        tx.wake(&lock_channel(name));
    }
    Ok(())
}

/// Removes a waiter from the line. With `holder`, also releases the lock if that owner has it. Wakes the other
/// waiters if the lock is then free.
pub(super) fn cancel(
    tx: &mut Savepoint<'_>,
    name: &Name,
    waiter: i64,
    holder: Option<&LocalName>,
    now: i64,
) -> Result<(), Error> {
    let conn = tx.connection();
    let left = conn
        .prepare_cached(LEAVE)?
        .execute(params![name.as_str(), waiter])?;
    let released = conn
        .prepare_cached(RELEASE_OWNER)?
        .execute(params![name.as_str(), holder.map(LocalName::as_str)])?;

    let is_held = conn
        .prepare_cached(super::FIND)?
        .exists(params![name.as_str(), now])?;
    if left + released > 0 && !is_held {
        wake(tx, name, now)?;
    }
    Ok(())
}
