//! The tag index in a check: the structure of its runs, and its rows as those of one table.

use esker_db_sqlite::{Error as DatabaseError, rusqlite::Connection};
use esker_events_api::{
    Error, Part, Reporter,
    check::{IndexRow, found},
};

use crate::{
    SqliteStore,
    tag_index::{
        Row,
        removed::Removed,
        runs::Runs,
        slices::{self, SLICES, slice_end, slice_of, slice_start},
        soundness,
    },
    view::newest_offset,
};

/// The rows that are read at once.
const PAGE: usize = 5_000;

impl SqliteStore {
    /// Returns `false` if some runs cannot be read.
    pub(super) async fn check_runs(&self, repair: bool, report: Reporter<'_>) -> Result<bool, Error> {
        let mut are_sound = !self.read_or_write(false, soundness::has_orphans).await?;
        if !are_sound {
            found(
                report,
                Part::Index,
                "the tag index has lost some of its runs",
                repair,
            );
        }
        for slice in 0..SLICES {
            if !self
                .read_or_write(false, move |sql| soundness::is_sound(sql, slice))
                .await?
            {
                found(
                    report,
                    Part::Index,
                    format!("slice {slice} of the tag index is damaged"),
                    repair,
                );
                if repair {
                    self.read_or_write(true, move |sql| soundness::unpack(sql, slice))
                        .await?;
                }
                are_sound = false;
            }
        }
        if repair && !are_sound {
            self.read_or_write(true, soundness::delete_orphans).await?;
        }
        Ok(are_sound || repair)
    }

    /// Packs the rows that a repair has written, and makes all processes forget what they knew of the tag index.
    pub(super) async fn finish_repair(&self) -> Result<(), Error> {
        let restamp = |sql: &Connection| (0..SLICES).try_for_each(|slice| slices::restamp(sql, slice));
        self.read_or_write(true, restamp).await?;
        self.pack_tag_rows().await.map_err(crate::store::error)
    }
}

/// The next rows in descending order, without those of removed events.
pub(super) fn next(runs: &Runs<'_>, after: Option<IndexRow>) -> Result<Vec<IndexRow>, DatabaseError> {
    let mut removed = Removed::new(runs.sql, newest_offset(runs.sql)?);
    let Some(first) = after.map_or(Some(Row::FIRST), |row| Row::of_index_row(&row).below()) else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for slice in (0..=slice_of(first.tag)).rev() {
        let mut rows = runs.cursor(first.min(Row::first_of(slice_end(slice))), slice_start(slice))?;
        while let Some(row) = rows.next()? {
            found.extend((!removed.has(row.key.seq)?).then(|| row.to_index_row()));
            if found.len() == PAGE {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

pub(super) fn exists(runs: &Runs<'_>, row: &IndexRow) -> Result<bool, DatabaseError> {
    let row = Row::of_index_row(row);
    Ok(runs.of_tag(row)?.next()? == Some(row))
}
