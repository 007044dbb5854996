//! Checks the structure of the tag index's runs, and reads their rows as if they were one table.
//!
//! The *tag index* is an LSM tree in the store's file. It is split into *shards* by key range, and each shard has
//! sorted, immutable *runs* of rows. A row's *mark* is a check value of its event's author. Older versions wrote rows
//! without one, and a *backfill* rewrites those.
//!
//! `read_or_write` runs a closure in a write if its first argument is true, and otherwise in a snapshot.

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
        runs::Runs,
        shards::{self, SHARDS, shard_end, shard_of, shard_start},
    },
    view::newest_offset,
};

/// The rows that are read at once.
const PAGE: usize = 5_000;

impl SqliteStore {
    /// Checks that the runs can be read. With `repair`, it deletes the remains of lost runs (*orphans*) and rewrites
    /// the damaged shards. Returns `false` if unreadable runs remain.
    pub(super) async fn check_runs(&self, repair: bool, report: Reporter<'_>) -> Result<bool, Error> {
        let mut are_sound = !self.read_or_write(false, integrity::has_orphans).await?;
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
                .read_or_write(false, move |sql| integrity::is_sound(sql, shard))
                .await?
            {
                found(
                    report,
                    Part::Index,
                    format!("shard {shard} of the tag index is damaged"),
                    repair,
                );
                if repair {
                    // The empty list means that no further rows are to be dropped.
                    self.merge(move |compactor, _| compactor.rewrite(shard, &[]))
                        .await
                        .map_err(error)?;
                }
                are_sound = false;
            }
        }

        if repair && !are_sound {
            self.read_or_write(true, integrity::delete_orphans).await?;
        }
        Ok(are_sound || repair)
    }

    /// Invalidates every process's caches of the tag index, by changing the stamp with which each shard's entries are
    /// validated.
    pub(super) async fn finish_repair(&self) -> Result<(), Error> {
        let restamp = |sql: &Connection| (0..SHARDS).try_for_each(|shard| shards::restamp(sql, shard));
        self.read_or_write(true, restamp).await
    }
}

/// The next rows in descending order, without those of removed events.
pub(super) fn next(runs: &Runs<'_>, after: Option<IndexRow>) -> Result<Vec<IndexRow>, DatabaseError> {
    let mut removed = Removed::new(runs.sql, newest_offset(runs.sql)?);
    let Some(first) = after.map_or(Some(Row::FIRST), |row| Row::of_index_row(&row).below()) else {
        return Ok(Vec::new());
    };

    let mut found = Vec::new();
    for shard in (0..=shard_of(first.tag)).rev() {
        let start = first.min(Row::first_of(shard_end(shard)));
        let mut rows = runs.cursor(start, shard_start(shard), i64::MIN)?;
        while let Some(row) = rows.next()? {
            found.extend((!removed.has(row.key.seq)?).then(|| row.to_index_row()));
            if found.len() == PAGE {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// Returns `true` if the index has a row. If the row is expected without an author mark, any mark will do, because
/// a backfill may have added it meanwhile.
pub(super) fn exists(runs: &Runs<'_>, row: &IndexRow) -> Result<bool, DatabaseError> {
    let own = Row::of_index_row(row);
    Ok(find(runs, row)?.is_some_and(|found| own == found || own.mark == UNMARKED))
}

/// Finds the stored row with the same tag, kind and key, whatever its mark.
pub(super) fn find(runs: &Runs<'_>, row: &IndexRow) -> Result<Option<Row>, DatabaseError> {
    let row = Row::of_index_row(row).at_most();
    Ok(runs.of_tag(row)?.next()?.filter(|found| found.at_most() == row))
}
