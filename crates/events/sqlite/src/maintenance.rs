//! Rare reads: the file's secret, figures, expired events, and authors without a relay list.

use std::collections::HashSet;

use esker_db_sqlite::{
    Error, Snapshot,
    rusqlite::{Connection, params},
};
use esker_events_api::{
    KindStats, Stats,
    audience::{Reach, created_at},
};
use esker_nostr::{Canonical, EventFields, PublicKey};

use crate::{audiences, keys::Secret, vanishing::Vanishing};

/// The secret key of the file's hashes.
pub(crate) fn secret(snapshot: &mut Snapshot<'_>) -> Result<Secret, Error> {
    let secret: [u8; 16] =
        snapshot
            .connection()
            .query_row("SELECT secret FROM esker_event_store", [], |row| row.get(0))?;
    Ok(secret.into())
}

/// The size of the database's pages.
pub(crate) fn database_bytes(snapshot: &mut Snapshot<'_>) -> Result<u64, Error> {
    let size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    Ok(snapshot.connection().query_row(size, [], |row| row.get(0))?)
}

/// The offsets (`seq`) of up to `limit` events that have expired by `now`, the earliest expiry first.
pub(crate) fn expired(sql: &Connection, now: i64, limit: usize) -> Result<Vec<i64>, Error> {
    let mut statement = sql.prepare_cached(
        "SELECT seq FROM esker_events_by_expiry WHERE expires <= ?1 ORDER BY expires, seq LIMIT ?2",
    )?;
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let seqs = statement
        .query_map(params![now, limit], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    Ok(seqs)
}

/// Selects the oldest and the newest indexed time within a range.
const ENDS: &str = "SELECT (SELECT min(time) FROM esker_events_by_time WHERE time BETWEEN ?1 AND ?2), \
    (SELECT max(time) FROM esker_events_by_time WHERE time BETWEEN ?1 AND ?2)";

/// Events and bytes by kind, and the oldest and newest time.
pub(crate) fn stats(sql: &Connection) -> Result<Stats, Error> {
    let mut stats = Stats::default();
    let mut statement = sql
        .prepare_cached("SELECT kind, events, bytes FROM esker_event_kinds WHERE events > 0 ORDER BY kind")?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let kind = KindStats {
            kind: row.get(0)?,
            events: row.get(1)?,
            json_bytes: row.get(2)?,
        };
        stats.events += kind.events;
        stats.json_bytes += kind.json_bytes;
        stats.kinds.push(kind);
    }

    // The index has one half for public events, and one for the events of rooms (NIP-29 groups) under shifted times.
    // `created_at` undoes the shift.
    let mut ends = sql.prepare_cached(ENDS)?;
    for half in Reach::ALL.halves(|| audiences::are_assigned(sql))? {
        let times = half.times(i64::MIN, i64::MAX);
        let (oldest, newest): (Option<i64>, Option<i64>) = ends.query_row(times, |row| row.try_into())?;
        stats.oldest = oldest.map(created_at).into_iter().chain(stats.oldest).min();
        stats.newest = newest.map(created_at).max(stats.newest);
    }
    Ok(stats)
}

/// The authors who have an event other than a gift wrap but no relay list (NIP-65), in key order (STORE-K03). This
/// reads the index by kind, and an event of each author.
pub(crate) fn authors_missing_outbox(sql: &Connection) -> Result<Vec<PublicKey>, Error> {
    // Vanished events (NIP-62) keep their rows for a while, and `vanishing.stored` skips them.
    let vanishing = Vanishing::read(sql)?;
    // Returns the authors of a statement's rows that are not in `done`. One stored event settles an author.
    let first_events = |statement: &str, done: &mut HashSet<i64>| {
        let mut statement = sql.prepare_cached(statement)?;
        let mut rows = statement.query([])?;
        let mut authors = Vec::new();
        while let Some(row) = rows.next()? {
            let author = row.get(0)?;
            if !done.contains(&author)
                && let Some(json) = vanishing.stored(sql, row.get(1)?)?
            {
                done.insert(author);
                authors.push(Canonical::new(&json).pubkey());
            }
        }
        Ok::<_, Error>(authors)
    };

    // The authors with a relay list are marked as done first, so the second scan skips them.
    let mut done = HashSet::new();
    first_events(RELAY_LISTS, &mut done)?;
    let mut missing = first_events(OTHERS, &mut done)?;
    missing.sort_unstable();
    Ok(missing)
}

/// Selects the relay lists, each with its author's 64-bit key.
const RELAY_LISTS: &str = "SELECT author, seq FROM esker_events_by_kind WHERE kind = 10002";
/// Selects all events except gift wraps, whose authors are throwaway keys.
const OTHERS: &str = "SELECT author, seq FROM esker_events_by_kind WHERE kind <> 1059";
