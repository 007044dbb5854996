//! The part of the store's integrity check that concerns the tag index. `check_segments` verifies its structure.
//! `next`, `exists` and `find` let the rest of the check read it like an ordinary table, and compare its rows with the
//! events.
//!
//! An [`IndexRow`] is a [`Row`] in the check's generic form. The rows of a removed event stay until segments are
//! merged, and [`Removed`] lists those events.

use esker_db_sqlite::{Error as DatabaseError, rusqlite::Connection};
use esker_events_api::{
    Error, Part, Reporter,
    check::{IndexRow, found},
};

use crate::{
    SqliteStore,
    store::error,
    tag_index::{
        Row, integrity,
        removed::Removed,
        rows::UNMARKED,
        segments::Segments,
        shards::{self, SHARDS, shard_end, shard_of, shard_start},
    },
    view::newest_offset,
};

/// The rows that are read at once.
const PAGE: usize = 5_000;

impl SqliteStore {
    /// Checks that the segments can be read, and passes each fault to `report` with `found`. With `repair`, it deletes
    /// the data whose segment is lost (*orphans*), and rewrites the damaged shards from their readable rows.
    ///
    /// Returns `false` if it has found damage and not repaired it.
    pub(super) async fn check_segments(&self, repair: bool, report: Reporter<'_>) -> Result<bool, Error> {
        let mut are_sound = !self.read_snapshot(integrity::has_orphans).await?;
        if !are_sound {
            found(
                report,
                Part::Index,
                "the tag index has lost some of its runs",
                repair,
            );
            if repair {
                self.read_or_write(true, integrity::delete_orphans).await?;
            }
        }

        for shard in 0..SHARDS {
            if !self
                .read_snapshot(move |sql| integrity::is_sound(sql, shard))
                .await?
            {
                found(
                    report,
                    Part::Index,
                    format!("shard {shard} of the tag index is damaged"),
                    repair,
                );
                if repair {
                    // The empty list names no further rows to drop.
                    self.merge(move |compactor, _| compactor.rewrite(shard, &[]))
                        .await
                        .map_err(error)?;
                }
                are_sound = false;
            }
        }

        // Delete whatever the rewritten shards have left without a segment.
        if repair && !are_sound {
            self.read_or_write(true, integrity::delete_orphans).await?;
        }
        Ok(are_sound || repair)
    }

    /// Invalidates every process's cache of the tag index after a repair, by giving each shard a new stamp.
    pub(super) async fn finish_repair(&self) -> Result<(), Error> {
        let restamp = |sql: &Connection| (0..SHARDS).try_for_each(|shard| shards::restamp(sql, shard));
        self.read_or_write(true, restamp).await
    }
}

/// Returns up to `PAGE` rows that follow `after` in descending order, without those of removed events. With `None`, it
/// begins at the highest row.
pub(super) fn next(segments: &Segments<'_>, after: Option<IndexRow>) -> Result<Vec<IndexRow>, DatabaseError> {
    let mut removed = Removed::new(segments.sql, newest_offset(segments.sql)?);
    // `first` is the highest row that the page may have. There is none if `after` is the lowest possible row.
    let Some(first) = after.map_or(Some(Row::FIRST), |row| Row::of_index_row(&row).below()) else {
        return Ok(Vec::new());
    };

    let mut found = Vec::new();
    for shard in (0..=shard_of(first.tag)).rev() {
        // Read from `first` in its own shard, and from the top in each lower one, down to the shard's lowest tag.
        // `i64::MIN` sets no bound on the events' times.
        let start = first.min(Row::first_of(shard_end(shard)));
        let mut rows = segments.cursor(start, shard_start(shard), i64::MIN)?;
        while let Some(row) = rows.next()? {
            found.extend((!removed.has(row.key.seq)?).then(|| row.to_index_row()));
            if found.len() == PAGE {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// Returns `true` if the index has `row`. If the row is expected without an author mark, any mark will do, because
/// a backfill may have added it meanwhile.
pub(super) fn exists(segments: &Segments<'_>, row: &IndexRow) -> Result<bool, DatabaseError> {
    let expected = Row::of_index_row(row);
    Ok(find(segments, row)?.is_some_and(|found| expected == found || expected.mark == UNMARKED))
}

/// Finds the stored row with the same tag, kind and key, whatever its mark.
pub(super) fn find(segments: &Segments<'_>, row: &IndexRow) -> Result<Option<Row>, DatabaseError> {
    let wanted = Row::of_index_row(row);
    // The scan descends, so it meets the wanted row first.
    Ok(segments
        .of_tag(wanted.upper_bound())?
        .next()?
        .filter(|found| found.identity() == wanted.identity()))
}
