//! Reads that the SQLite event store rarely needs: its secret, its statistics, its expired events, and the authors who
//! have no relay list.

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

/// Reads the random secret under which the indexes hash values such as tags, so that nobody can construct collisions.
pub(crate) fn secret(snapshot: &mut Snapshot<'_>) -> Result<Secret, Error> {
    let secret: [u8; 16] =
        snapshot
            .connection()
            .query_row("SELECT secret FROM esker_event_store", [], |row| row.get(0))?;
    Ok(secret.into())
}

/// Returns the size of the database in bytes, including its free pages.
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

/// Returns the number and the size of the events, in total and by kind, and their oldest and newest `created_at`.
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

    // The index by time has two halves only once the store assigns audiences.
    let mut ends = sql.prepare_cached(ENDS)?;
    for half in Reach::ALL.halves(|| audiences::are_assigned(sql))? {
        let times = half.times(i64::MIN, i64::MAX);
        let (oldest, newest): (Option<i64>, Option<i64>) = ends.query_row(times, |row| row.try_into())?;
        // `None` compares below every time, so the minimum must skip it, while the maximum need not.
        stats.oldest = oldest.map(created_at).into_iter().chain(stats.oldest).min();
        stats.newest = newest.map(created_at).max(stats.newest);
    }
    Ok(stats)
}

/// Returns the authors who have an event other than a gift wrap, but no relay list (NIP-65, also called an *outbox*),
/// sorted by public key (STORE-K03). This scans the index by kind, and reads one event of each author.
pub(crate) fn authors_missing_outbox(sql: &Connection) -> Result<Vec<PublicKey>, Error> {
    let vanishing = Vanishing::read(sql)?;
    // Returns the authors of a statement's rows that are not in `done`, and adds them to `done`. The index lacks the
    // whole public key, so it is taken from the author's first visible event.
    let take_authors = |statement: &str, done: &mut HashSet<i64>| {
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
    take_authors(RELAY_LISTS, &mut done)?;
    let mut missing = take_authors(OTHERS, &mut done)?;
    missing.sort_unstable();
    Ok(missing)
}

/// Selects the author and the `seq` of each relay list.
const RELAY_LISTS: &str = "SELECT author, seq FROM esker_events_by_kind WHERE kind = 10002";
/// Selects all events except gift wraps, whose authors are throwaway keys.
const OTHERS: &str = "SELECT author, seq FROM esker_events_by_kind WHERE kind <> 1059";
