//! Checks the change log: its offset counter, the bitmap of removed events, and its removals.
//!
//! Events and removals take their offsets from one counter, SQLite's sequence of `esker_events`. Removing an event sets
//! its bit in the bitmap, and a later merge of the tag index drops the rows of such events.

use esker_db_sqlite::{Error as DatabaseError, rusqlite::Connection};
use esker_events_api::{
    CheckReport, Error, Part, Reporter,
    check::{LoggedRemoval, found},
};
use esker_nostr::EventId;

use crate::{
    SqliteStore,
    tag_index::{integrity, removed::Removed},
    view::{Scope, newest_offset},
};

/// The removals that are read at once.
const PAGE: i64 = 1_000;

/// Selects the highest offset that an event or a removal has.
const LAST: &str = "SELECT max(coalesce((SELECT max(seq) FROM esker_events), 0), \
    coalesce((SELECT max(seq) FROM esker_event_removals), 0))";

/// Selects up to `?2` removals after the offset `?1`, as the fields of `RemovalRow`.
const REMOVALS: &str = "SELECT seq, id, reason, EXISTS (SELECT 1 FROM esker_events e WHERE e.seq = r.seq) \
    FROM esker_event_removals r WHERE seq > ?1 ORDER BY seq LIMIT ?2";

/// The number of events that are looked up in the bitmap at once.
const BITS: i64 = 100_000;

impl SqliteStore {
    pub(super) async fn check_log(&self, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
        let last = self.check_counter(repair, report).await?;
        self.check_removed_bits(repair, report).await?;
        self.check_removals(last, repair, report).await
    }

    /// Checks that no offset can be assigned twice. Returns the highest offset in use.
    async fn check_counter(&self, repair: bool, report: Reporter<'_>) -> Result<i64, Error> {
        let (counter, last) = self.read_snapshot(counter).await?;
        if counter < last {
            let text = format!("the offset counter is at {counter}, but offset {last} is in use");
            found(report, Part::Log, text, repair);
            if repair {
                self.read_or_write(true, repair_counter).await?;
            }
        }
        Ok(last)
    }

    /// Checks that no stored event is marked as removed, which would let a merge drop its rows.
    async fn check_removed_bits(&self, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
        let mut next = Some(0);
        while let Some(after) = next {
            let wrong;
            (wrong, next) = self.read_snapshot(move |sql| wrongly_removed(sql, after)).await?;
            for seq in wrong {
                let text = format!("the tag index is about to lose the rows of event {seq}, which is stored");
                found(report, Part::Log, text, repair);
                if repair {
                    self.read_or_write(true, move |sql| integrity::keep_rows(sql, seq))
                        .await?;
                }
            }
        }
        Ok(())
    }

    /// Checks each removal of the log. `last` is the total for the progress reports.
    async fn check_removals(&self, last: i64, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
        let mut after = 0;
        loop {
            let page = self.read_snapshot(move |sql| removals(sql, after)).await?;
            let Some(end) = page.last().map(|removal| removal.seq) else {
                return Ok(());
            };
            after = end;

            // Look up the offsets of those removed events that are still in the file. An event may be stored again
            // after its removal, but one with a lower offset than its removal should be gone.
            let stored = self
                .offsets(page.iter().filter_map(RemovalRow::id), Scope::Present)
                .await?;
            for removal in page {
                let RemovalRow {
                    seq,
                    id,
                    reason,
                    is_event,
                } = &removal;
                let seq = *seq;
                let is_stored_before = removal
                    .id()
                    .is_some_and(|id| stored.get(&id).is_some_and(|first| *first < seq));
                let logged = LoggedRemoval {
                    id,
                    reason,
                    has_offset_of_event: *is_event,
                    is_stored_before,
                };
                let Some(problem) = logged.problem() else {
                    continue;
                };

                let text = format!("the removal at offset {seq} {problem}");
                found(report, Part::Log, text, repair);
                if repair {
                    self.read_or_write(true, move |sql| forget(sql, seq)).await?;
                }
            }

            report(CheckReport::Progress {
                part: Part::Log,
                done: after.unsigned_abs(),
                total: last.unsigned_abs(),
            });
        }
    }
}

/// The offset counter, and the highest offset in use.
fn counter(sql: &Connection) -> Result<(i64, i64), DatabaseError> {
    Ok((newest_offset(sql)?, sql.query_row(LAST, [], |row| row.get(0))?))
}

fn repair_counter(sql: &Connection) -> Result<(), DatabaseError> {
    let (counter, last) = counter(sql)?;
    if counter < last {
        sql.execute("DELETE FROM sqlite_sequence WHERE name = 'esker_events'", [])?;
        sql.execute(
            "INSERT INTO sqlite_sequence (name, seq) VALUES ('esker_events', ?1)",
            [last],
        )?;
    }
    Ok(())
}

/// Examines the next stored events. Returns those that are marked as removed, and the last one that it examined.
fn wrongly_removed(sql: &Connection, after: i64) -> Result<(Vec<i64>, Option<i64>), DatabaseError> {
    let mut stored =
        sql.prepare_cached("SELECT seq FROM esker_events WHERE seq > ?1 ORDER BY seq LIMIT ?2")?;
    let mut removed = Removed::new(sql, newest_offset(sql)?);

    let mut wrong = Vec::new();
    let mut last = None;
    for seq in stored.query_map([after, BITS], |row| row.get(0))? {
        let seq = *last.insert(seq?);
        if removed.has(seq)? {
            wrong.push(seq);
        }
    }
    Ok((wrong, last))
}

/// A row of `esker_event_removals`, whose values may be damaged.
struct RemovalRow {
    seq: i64,
    id: Vec<u8>,
    reason: String,
    /// True if an event has the same offset.
    is_event: bool,
}

impl RemovalRow {
    fn id(&self) -> Option<EventId> {
        <[u8; 32]>::try_from(&self.id[..]).ok().map(EventId)
    }
}

fn removals(sql: &Connection, after: i64) -> Result<Vec<RemovalRow>, DatabaseError> {
    let mut statement = sql.prepare_cached(REMOVALS)?;
    let rows = statement.query_map([after, PAGE], |row| {
        Ok(RemovalRow {
            seq: row.get(0)?,
            id: row.get(1)?,
            reason: row.get(2)?,
            is_event: row.get(3)?,
        })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Forgets the removals up to this one, as if they had aged out. Readers that are behind it must start over.
fn forget(sql: &Connection, seq: i64) -> Result<(), DatabaseError> {
    sql.execute("DELETE FROM esker_event_removals WHERE seq <= ?1", [seq])?;
    sql.execute(
        "UPDATE esker_event_store SET forgotten_to = max(forgotten_to, ?1)",
        [seq],
    )?;
    Ok(())
}
