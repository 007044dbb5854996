//! Reads events around damaged rows and pages, and sets damaged ones aside (STORE-K12, K13).
//!
//! A row is damaged if its JSON fails its checksum, and a page if SQLite cannot read it. Readers skip such events, and
//! note them in [`Damage`]. Setting an event aside moves its bytes from `esker_events` to `esker_damaged_events`.
//!
//! A *request* is a deletion request (kind 5) or a request to vanish (kind 62). It keeps the store from accepting the
//! events that it has deleted, and must do so even if it is damaged. So a request that is set aside keeps its author
//! and time in `esker_damaged_events`. For other events, those columns are null.

use std::ops::ControlFlow;

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, OptionalExtension as _, Row, types::ValueRef},
};
use esker_events_api::damage::{Damage, is_intact};

use crate::{tag_index::removed, view::newest_offset, writing::remove::fetch};

pub(crate) const SCAN: &str = "SELECT json, checksum, seq FROM esker_events WHERE seq > ?1 ORDER BY seq";
/// Finds the next offset without reading the row's content.
const SEEK: &str = "SELECT seq FROM esker_events WHERE seq > ?1 ORDER BY seq LIMIT 1";

/// Selects a request's author and time without reading its JSON: from the events that were set aside, or else from the
/// index by kind.
const REQUEST: &str = "SELECT author, time FROM esker_damaged_events WHERE seq = ?1 AND author IS NOT NULL \
    UNION ALL SELECT author, time FROM esker_events_by_kind WHERE kind IN (5, 62) AND seq = ?1";

/// The bytes of a row whose first columns are `json` and `checksum`, and whether they are intact.
pub(crate) fn read<'r>(row: &'r Row<'_>) -> (&'r [u8], bool) {
    let checksum = row.get_ref(1).ok().and_then(|value| value.as_i64().ok());
    match row.get_ref(0) {
        Ok(ValueRef::Blob(json) | ValueRef::Text(json)) => (json, is_intact(json, checksum)),
        _ => (&[], false),
    }
}

/// Returns the JSON of a row as [`read`] does, if it is intact. Otherwise it records the event in `damage`.
pub(crate) fn intact<'r>(row: &'r Row<'_>, seq: i64, damage: &Damage) -> Option<&'r [u8]> {
    let (json, is_intact) = read(row);
    if !is_intact {
        damage.note(seq, json);
    }
    is_intact.then_some(json)
}

/// Passes the intact events after an offset to `each`, until it breaks. Returns `true` if it did.
///
/// Events come in the order of the table's B-tree, so their offsets increase unless one is damaged. An offset that is
/// not above the previous one is noted as damage. Its event is still passed, because the previous offset may be the
/// wrong one.
pub(crate) fn scan(
    sql: &Connection,
    damage: &Damage,
    mut after: i64,
    mut each: impl FnMut(i64, &[u8]) -> Result<ControlFlow<()>, Error>,
) -> Result<bool, Error> {
    let mut statement = sql.prepare_cached(SCAN)?;
    let newest = newest_offset(sql)?;

    // Each iteration reads until the end or an unreadable page, and the next resumes behind that page. `start` is where
    // the iteration began, `previous` is the offset of the last row that was not skipped, and `after` is the highest
    // such offset.
    while after < newest {
        let start = after;
        let mut previous = after;
        let mut rows = statement.query([after])?;
        loop {
            let row = match rows.next().map_err(Error::from) {
                Ok(Some(row)) => row,
                Ok(None) => return Ok(false),
                Err(error) if error.is_damage() => break,
                Err(error) => return Err(error),
            };

            let seq = row.get(2)?;
            if seq <= previous || seq > newest {
                damage.note(seq, read(row).0);
            }
            // The query cannot return such an offset from an intact table, so the row is skipped.
            if seq <= start || seq > newest {
                continue;
            }

            previous = seq;
            after = after.max(seq);
            if let Some(json) = intact(row, seq, damage)
                && each(seq, json)?.is_break()
            {
                return Ok(true);
            }
        }

        // Skip the unreadable part, and note it under its last offset, without any bytes.
        after = end_of_damage(sql, after, newest)?;
        damage.note(after, &[]);
    }
    Ok(false)
}

/// Returns the last offset of the unreadable row or page that follows `after`, so that a scan can resume behind it.
/// `newest` is the highest offset that the store has used.
fn end_of_damage(sql: &Connection, after: i64, newest: i64) -> Result<i64, Error> {
    let mut statement = sql.prepare_cached(SEEK)?;

    // Returns the next event's offset (`newest` if there is none), or `None` if the seek runs into damage. Any other
    // error is returned.
    let mut seek = |after: i64| match statement
        .query_row([after], |row| row.get::<_, i64>(0))
        .optional()
    {
        Ok(next) => Ok(Some(next.unwrap_or(newest))),
        Err(error) => Some(Error::from(error))
            .filter(|error| !error.is_damage())
            .map_or(Ok(None), Err),
    };

    // If the seek works, only the next row's content is unreadable. The result must always exceed `after`, so that the
    // scan advances.
    if let Some(row) = seek(after)? {
        return Ok(row.min(newest).max(after + 1));
    }

    // A seek from `bad` runs into damage, and a seek from `good` does not. An exponential search finds some `good`, and
    // a binary search then finds the lowest one.
    let mut bad = after;
    let mut step = 1_i64;
    let mut good = loop {
        let next = bad.saturating_add(step);
        if next >= newest || seek(next)?.is_some() {
            break next.min(newest).max(after + 1);
        }
        bad = next;
        step = step.saturating_mul(2);
    };

    while good - bad > 1 {
        let middle = bad.midpoint(good);
        if seek(middle)?.is_some() {
            good = middle;
        } else {
            bad = middle;
        }
    }
    Ok(good)
}

/// Returns the author and the time of a request that is damaged or was set aside, in the form that the indexes use: the
/// author is the first 64 bits of the public key. Returns `None` if the event is not a request.
pub(crate) fn request(sql: &Connection, seq: i64) -> Result<Option<(i64, i64)>, Error> {
    Ok(sql
        .prepare_cached(REQUEST)?
        .query_row([seq], |row| row.try_into())
        .optional()?)
}

/// Returns `true` for a request that was set aside.
pub(crate) fn is_kept_request(sql: &Connection, seq: i64) -> Result<bool, Error> {
    let kept = "SELECT 1 FROM esker_damaged_events WHERE seq = ?1 AND author IS NOT NULL";
    Ok(sql.prepare_cached(kept)?.exists([seq])?)
}

/// Keeps only the offsets whose events were set aside.
pub(crate) fn aside(sql: &Connection, mut offsets: Vec<i64>) -> Result<Vec<i64>, Error> {
    let mut statement = sql.prepare_cached("SELECT 1 FROM esker_damaged_events WHERE seq = ?1")?;
    offsets.retain(|seq| statement.exists([seq]).unwrap_or(false));
    Ok(offsets)
}

/// Moves an event to `esker_damaged_events`. Returns `false` if the event is missing or intact.
pub(crate) fn set_aside(sql: &Connection, seq: i64) -> Result<bool, Error> {
    if fetch(sql, seq)?.is_some() {
        return Ok(false);
    }

    let (author, time) = request(sql, seq)?.unzip();
    let keep = "INSERT OR REPLACE INTO esker_damaged_events \
        SELECT seq, ?2, ?3, ifnull(CAST(json AS BLOB), x'') FROM esker_events WHERE seq = ?1";
    let is_there = sql.execute(keep, (seq, author, time))? > 0;
    if is_there {
        sql.execute("DELETE FROM esker_events WHERE seq = ?1", [seq])?;

        // The event's rows in the tag index stay for now. Mark it as removed (`true`), so that the index drops those
        // rows at its next compaction of them.
        removed::set(sql, seq, true)?;
    }
    Ok(is_there)
}
