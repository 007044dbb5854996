//! The plain table in which an older version kept the tag index, one row for each tag of each event.
//!
//! Readers merge its rows like those of a run. A backfill derives the same rows from the events and writes them as
//! runs (`indexes.rs`). The table is then emptied.
//!
//! A *run* is the current format: a sorted sequence of rows, packed into blocks. Rows are read in descending order,
//! and `tag` is the 64-bit key of a tag value, an author or an id.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, params},
};

use crate::{keys::Key, tag_index::Row};

pub(crate) const PAGE: &str = "
    SELECT tag, kind, time, id_order, seq FROM esker_unpacked_tag_rows
    WHERE (tag, kind, time, id_order, seq) <= (?1, ?2, ?3, ?4, ?5) AND tag >= ?6
    ORDER BY tag DESC, kind DESC, time DESC, id_order DESC, seq DESC LIMIT ?7";

/// Reads the table in pages that grow.
#[derive(Default)]
pub(super) struct UnpackedCursor {
    /// The rest of the last page, in ascending order.
    rows: Vec<Row>,
    /// The number of rows that the last page asked for.
    size: usize,
    /// True if no page follows the last one.
    is_last: bool,
}

impl UnpackedCursor {
    /// Returns the next row that is not above `most`, and whose tag is not below `last_tag`.
    pub(super) fn next(&mut self, sql: &Connection, most: &Row, last_tag: i64) -> Result<Option<Row>, Error> {
        let wanted = self.rows.partition_point(|row| row <= most);
        if wanted == 0 && !self.is_last {
            // If rows of the last page were skipped, reading that far ahead was wasted, so the size starts again.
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
    let rows = read(sql, &Row::FIRST, i64::MIN, limit)?;
    if let Some(Row { tag, kind, key, .. }) = rows.last() {
        sql.prepare_cached("DELETE FROM esker_unpacked_tag_rows WHERE (tag, kind, time, id_order, seq) >= (?1, ?2, ?3, ?4, ?5)")?
            .execute(params![tag, kind, key.time, key.id_order, key.seq])?;
    }
    Ok(rows.len() == limit)
}
