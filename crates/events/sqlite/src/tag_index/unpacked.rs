//! The plain table in which an older version kept the tag index, one row for each tag of each event.
//!
//! Readers merge its rows like those of a segment. A backfill derives the same rows from the events and writes them as
//! segments (`indexes.rs`). The table is then emptied.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, params},
};

use crate::{keys::Key, tag_index::Row};

/// Reads up to `?7` rows in descending order, from the row `?1` to `?5` down to the tag `?6`.
pub(crate) const PAGE: &str = "
    SELECT tag, kind, time, id_order, seq FROM esker_unpacked_tag_rows
    WHERE (tag, kind, time, id_order, seq) <= (?1, ?2, ?3, ?4, ?5) AND tag >= ?6
    ORDER BY tag DESC, kind DESC, time DESC, id_order DESC, seq DESC LIMIT ?7";

/// Reads the table in descending order, a page at a time. Pages grow from 12 to 512 rows, so that a short scan reads
/// little, and a long one needs few statements.
#[derive(Default)]
pub(super) struct UnpackedCursor {
    /// The unread rows of the current page, in ascending order, so that `pop` returns the next one.
    rows: Vec<Row>,
    /// The number of rows that were requested for the current page.
    size: usize,
    /// True if no page follows the current one.
    is_last: bool,
}

impl UnpackedCursor {
    /// Returns the next row that is not above `most`, and whose tag is not below `last_tag`.
    ///
    /// The caller lowers `most` with each call: to just below the previous row, or further to skip rows.
    pub(super) fn next(&mut self, sql: &Connection, most: &Row, last_tag: i64) -> Result<Option<Row>, Error> {
        // The number of buffered rows that are not above `most`. The rest are skipped.
        let wanted = self.rows.partition_point(|row| row <= most);
        if wanted == 0 && !self.is_last {
            // If rows of the page were skipped, reading that far ahead was wasted, so the next page is small again.
            self.size = if self.rows.is_empty() {
                (self.size * 4).clamp(12, 512)
            } else {
                12
            };
            self.rows = read(sql, most, last_tag, self.size)?;
            self.is_last = self.rows.len() < self.size;
            self.rows.reverse();
        } else {
            self.rows.truncate(wanted);
        }
        Ok(self.rows.pop())
    }
}

/// Reads up to `limit` rows in descending order, from the given row (inclusive) down to the tag `last_tag`.
fn read(
    sql: &Connection,
    Row { tag, kind, key, .. }: &Row,
    last_tag: i64,
    limit: usize,
) -> Result<Vec<Row>, Error> {
    let row = |row: &rusqlite::Row<'_>| {
        let key = Key {
            time: row.get(2)?,
            id_order: row.get(3)?,
            seq: row.get(4)?,
        };
        // The table lacks the further fields of a `Row`, so `unmarked` gives them their lowest values.
        Ok(Row::unmarked(row.get(0)?, row.get(1)?, key))
    };
    let mut statement = sql.prepare_cached(PAGE)?;
    let rows = statement.query_map(
        params![tag, kind, key.time, key.id_order, key.seq, last_tag, limit],
        row,
    )?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Removes up to a number of rows, and returns whether there may be more.
pub(crate) fn delete_some(sql: &Connection, limit: usize) -> Result<bool, Error> {
    // `Row::FIRST` is the highest possible row. Find the `limit` highest rows, and delete them as one range.
    let rows = read(sql, &Row::FIRST, i64::MIN, limit)?;
    if let Some(Row { tag, kind, key, .. }) = rows.last() {
        sql.prepare_cached("DELETE FROM esker_unpacked_tag_rows WHERE (tag, kind, time, id_order, seq) >= (?1, ?2, ?3, ?4, ?5)")?
            .execute(params![tag, kind, key.time, key.id_order, key.seq])?;
    }
    Ok(rows.len() == limit)
}
