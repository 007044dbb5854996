//! The change log, which lists each accepted event and each removal in commit order.
//!
//! The accepted events are the rows of `esker_events`, and the removals those of `esker_event_removals`. Both take
//! their offsets from the sequence of `esker_events`. Old removals are *forgotten*, and a reader that has missed one
//! must start again. `esker_event_forks` records each jump, from `last_offset` to `resumed_at`.
//!
//! Reading the log skips [vanished](Vanishing) events. It also skips corrupt events, and records them in [`Damage`].

mod readers;

use std::ops::ControlFlow;

use bytes::Bytes;
use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, OptionalExtension, Row, params},
};
use esker_events_api::{
    Accepted, Change, Gap, LogPage, LogPosition, PageLimits, Reason, Removal, damage::Damage,
};
use esker_nostr::{Canonical, EventId};

pub(crate) use self::readers::{
    forget_consumer, position_of, save_position, save_state, state_of, states_after,
};
use crate::{damage, vanishing::Vanishing, view::newest_offset, writing::remove::parse_stored};

/// Takes the next offset from the `AUTOINCREMENT` counter of `esker_events`, without adding an event.
const NEXT_OFFSET: &str =
    "UPDATE sqlite_sequence SET seq = seq + 1 WHERE name = 'esker_events' RETURNING seq";

/// Appends a removal to the log, and returns its offset.
///
/// A reply belongs to the room of its parent, even if the parent is removed. So the removal keeps the event's `room`.
/// `was_public` is stored only if the store assigns audiences, and is null otherwise.
pub(crate) fn add_removal(
    sql: &Connection,
    (id, room): (EventId, Option<&str>),
    was_public: bool,
    reason: Reason,
    now: i64,
) -> Result<i64, Error> {
    let offset = sql.prepare_cached(NEXT_OFFSET)?.query_one([], |row| row.get(0))?;
    sql.prepare_cached(
        "INSERT INTO esker_event_removals (seq, id, reason, time, room, was_public) \
         VALUES (?1, ?2, ?3, ?4, ?5, (SELECT ?6 FROM esker_event_store WHERE has_audiences))",
    )?
    .execute(params![offset, id.0, reason.name(), now, room, was_public])?;
    Ok(offset)
}

/// Returns the ids that were removed after `offset`, or `None` if there are more than `limit` or the log has
/// forgotten some.
pub(crate) fn removals_after(
    sql: &Connection,
    offset: i64,
    limit: usize,
) -> Result<Option<Vec<EventId>>, Error> {
    let ids: Vec<EventId> = sql
        .prepare_cached("SELECT id FROM esker_event_removals WHERE seq > ?1")?
        .query_map([offset], |row| row.get(0).map(EventId))?
        .take(limit + 1)
        .collect::<Result<_, _>>()?;
    Ok((ids.len() <= limit && forgotten_to(sql)? <= offset).then_some(ids))
}

/// The offset up to which removals are forgotten.
fn forgotten_to(sql: &Connection) -> Result<i64, Error> {
    let mut statement = sql.prepare_cached("SELECT forgotten_to FROM esker_event_store")?;
    Ok(statement.query_one([], |row| row.get(0))?)
}

/// Removals are forgotten in offset order, so that `forgotten_to` covers them all. If the clock has gone
/// back, an old removal therefore stays until those before it are old too.
const FORGET: &str = "DELETE FROM esker_event_removals WHERE seq = ?1 AND time < ?2";
const OLDEST: &str = "SELECT min(seq) FROM esker_event_removals";

/// Returns `true` if the log's first removal is older than `before`.
pub(crate) fn has_old_removals(sql: &Connection, before: i64) -> Result<bool, Error> {
    let has_old = "SELECT EXISTS (SELECT 1 FROM esker_event_removals \
        WHERE seq = (SELECT min(seq) FROM esker_event_removals) AND time < ?1)";
    Ok(sql
        .prepare_cached(has_old)?
        .query_one([before], |row| row.get(0))?)
}

/// Forgets up to `limit` removals that are older than `before`.
pub(crate) fn forget_removals(sql: &Connection, before: i64, limit: usize) -> Result<(), Error> {
    let mut oldest = sql.prepare_cached(OLDEST)?;
    let mut forget = sql.prepare_cached(FORGET)?;

    let mut forgotten = None;
    for _ in 0..limit {
        let seq: Option<i64> = oldest.query_one([], |row| row.get(0))?;
        let Some(seq) = seq else { break };
        if forget.execute([seq, before])? == 0 {
            break;
        }
        forgotten = Some(seq);
    }

    if let Some(seq) = forgotten {
        sql.execute("UPDATE esker_event_store SET forgotten_to = ?1", [seq])?;
    }
    Ok(())
}

const REMOVALS: &str = "SELECT seq, id, reason FROM esker_event_removals WHERE seq > ?1 ORDER BY seq";

/// Finds the jump that has skipped the offset `?1`.
const FORK: &str = "SELECT last_offset FROM esker_event_forks WHERE last_offset < ?1 AND ?1 < resumed_at";

/// The next changes of the log.
pub(crate) struct Changes {
    pub(crate) list: Vec<Change>,
    /// The offset up to which `list` is complete.
    pub(crate) up_to: i64,
    /// True if `list` reaches the end of the log.
    pub(crate) is_end: bool,
}

/// Merges the accepted events after `after` with the removals after `removals_after`, in offset order.
/// Vanished events that still have rows are left out.
///
/// The two offsets differ for a reader that began at the log's start. It never saw the events that were removed before
/// it began, and so skips those removals.
pub(crate) fn changes(
    sql: &Connection,
    damage: &Damage,
    after: i64,
    removals_after: i64,
    limits: PageLimits,
) -> Result<Changes, Error> {
    let newest = newest_offset(sql)?;
    let vanishing = Vanishing::read(sql)?;
    let mut statement = sql.prepare_cached(REMOVALS)?;
    let mut removals = statement
        .query_map([removals_after], read_removal)?
        .filter_map(Result::transpose)
        .peekable();

    let mut list = Vec::new();
    let mut up_to = after;
    let mut bytes = 0;
    // Adds the removals up to `seq`, and then its event, if any. Breaks if the page is full.
    let mut add = |seq: i64, mut json: Option<&[u8]>| loop {
        // Take the next removal unless it comes after `seq`. An error is taken too, so that it is returned below.
        let removal = removals.next_if(|next| !next.as_ref().is_ok_and(|next| next.offset > seq));
        if removal.is_none() && json.is_none() {
            return Ok::<_, Error>(ControlFlow::Continue(()));
        }
        if list.len() >= limits.events.max(1) || bytes >= limits.bytes.max(1) {
            return Ok(ControlFlow::Break(()));
        }

        if let Some(removal) = removal.transpose()? {
            up_to = up_to.max(removal.offset);
            list.push(Change::Removed(removal));
        } else if let Some(json) = json.take() {
            up_to = up_to.max(seq);
            if !vanishing.hides(sql, seq, Canonical::new(json))? {
                bytes += json.len();
                list.push(accepted(seq, Bytes::copy_from_slice(json))?);
            }
        }
    };

    let is_full = damage::scan(sql, damage, after, |seq, json| add(seq, Some(json)))?;
    // More removals may follow the last event.
    let is_end = !is_full && add(newest, None)?.is_continue();
    Ok(Changes {
        list,
        up_to: if is_end { newest } else { up_to },
        is_end,
    })
}

/// Reads the stored events at `offsets`, and stops once their JSON has at least `bytes` bytes.
pub(crate) fn accepted_at(sql: &Connection, offsets: &[i64], bytes: usize) -> Result<Vec<Change>, Error> {
    let vanishing = Vanishing::read(sql)?;
    let mut found = Vec::new();
    let mut bytes_read = 0;
    for &offset in offsets {
        let Some(json) = vanishing.stored(sql, offset)? else {
            continue;
        };
        bytes_read += json.len();
        found.push(accepted(offset, json)?);
        if bytes_read >= bytes {
            break;
        }
    }
    Ok(found)
}

fn accepted(offset: i64, json: Bytes) -> Result<Change, Error> {
    Ok(Change::Accepted(Accepted {
        offset: Some(offset),
        event: parse_stored(json)?.into(),
    }))
}

/// Decodes a row of [`REMOVALS`], or returns `None` if its id is damaged. Reporting a damaged id or an
/// unknown reason is left to the store's check.
fn read_removal(row: &Row<'_>) -> rusqlite::Result<Option<Removal>> {
    let offset = row.get(0)?;
    let reason = row.get_ref(2)?.as_str().ok().and_then(Reason::named);
    Ok(row.get(1).ok().map(|id| Removal {
        offset,
        id: EventId(id),
        reason: reason.unwrap_or(Reason::Erased),
        event: None,
    }))
}

/// If a jump has skipped `offset`, returns the last offset before that jump.
pub(crate) fn fork(sql: &Connection, offset: i64) -> Result<Option<i64>, Error> {
    Ok(sql
        .prepare_cached(FORK)?
        .query_row([offset], |row| row.get(0))
        .optional()?)
}

/// Returns `true` if the log has jumped to an offset above `after` and not above `up_to`.
pub(crate) fn has_jumped(sql: &Connection, after: i64, up_to: i64) -> Result<bool, Error> {
    let jumps = "SELECT 1 FROM esker_event_forks WHERE resumed_at > ?1 AND resumed_at <= ?2";
    Ok(sql.prepare_cached(jumps)?.exists([after, up_to])?)
}

/// Reads the page of the log that follows a position, or the first page for `None`.
pub(crate) fn page(
    sql: &Connection,
    damage: &Damage,
    epoch: u64,
    after: Option<LogPosition>,
    limits: PageLimits,
) -> Result<LogPage, Error> {
    let newest = newest_offset(sql)?;
    let position = after.unwrap_or_else(|| LogPosition::start(epoch, newest));

    // `removals_after` is the newest offset that the reader knows of. If that is beyond the log's end or inside a jump,
    // the reader has seen commits that this log has lost. With another epoch, it has read another log.
    if position.epoch() != epoch
        || position.removals_after() > newest
        || fork(sql, position.removals_after())?.is_some()
    {
        return Ok(LogPage::StartAgain(Gap::OtherLog));
    }
    if position.removals_after() < forgotten_to(sql)? {
        return Ok(LogPage::StartAgain(Gap::Forgotten));
    }

    let Changes {
        list: changes,
        up_to,
        is_end,
    } = changes(sql, damage, position.offset(), position.removals_after(), limits)?;
    Ok(LogPage::Changes {
        changes,
        next: position.at(up_to),
        is_end,
    })
}

#[cfg(test)]
mod tests {
    use super::{OLDEST, REMOVALS};
    use crate::damage::SCAN;

    #[test]
    fn store_l02_a_page_of_the_log_reads_only_its_own_rows() {
        let conn = crate::schema::in_memory();
        let plan = |statement: &str| -> Vec<String> {
            let mut explain = conn.prepare(&format!("EXPLAIN QUERY PLAN {statement}")).unwrap();
            let parameters = vec![0; explain.parameter_count()];
            let rows = explain.query_map(esker_db_sqlite::rusqlite::params_from_iter(parameters), |row| {
                row.get(3)
            });
            rows.unwrap().map(Result::unwrap).collect()
        };
        assert_eq!(
            plan(SCAN),
            ["SEARCH esker_events USING INTEGER PRIMARY KEY (rowid>?)"]
        );
        assert_eq!(
            plan(REMOVALS),
            ["SEARCH esker_event_removals USING INTEGER PRIMARY KEY (rowid>?)"]
        );
        assert_eq!(plan(OLDEST), ["SEARCH esker_event_removals"]);
    }
}
