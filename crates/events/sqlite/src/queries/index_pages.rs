//! Reads one page of an index from the file, newest first.
//!
//! The indexes by time and by kind are SQL tables, and the other one is the [tag index](tag_index). Each page is read
//! by a statement that runs to its end. One prepared statement therefore serves any number of scans, and no scan holds
//! a cursor while its keys are used.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, Row, params_from_iter},
};

use crate::{
    keys::Key,
    queries::index_scan::{Cost, Path, Range},
    tag_index::{
        self,
        rows::{IdRest, Mark, NO_REST, UNMARKED},
    },
    view::View,
};

/// Reads a page of the index by time. In this and the next two statements, `?1` to `?3` are `Range::below`, `?4` is
/// `Range::since`, `?5` is the size of the page, and `?6` is the kind.
pub(crate) const BY_TIME: &str = "
    SELECT time, id_order, seq FROM esker_events_by_time
    WHERE (time, id_order, seq) < (?1, ?2, ?3) AND time >= ?4
    ORDER BY time DESC, id_order DESC, seq DESC LIMIT ?5";

pub(crate) const BY_KIND: &str = "
    SELECT time, id_order, seq FROM esker_events_by_kind
    WHERE kind = ?6 AND (time, id_order, seq) < (?1, ?2, ?3) AND time >= ?4
    ORDER BY time DESC, id_order DESC, seq DESC LIMIT ?5";

pub(crate) const BY_KIND_WITH_AUTHOR: &str = "
    SELECT time, id_order, seq, author FROM esker_events_by_kind
    WHERE kind = ?6 AND (time, id_order, seq) < (?1, ?2, ?3) AND time >= ?4
    ORDER BY time DESC, id_order DESC, seq DESC LIMIT ?5";

/// Passes up to `limit` rows of a path within a range to `each`, newest first. `limit` is not 0.
pub(crate) fn read_keys(
    view: &View<'_>,
    path: Path,
    range: Range,
    limit: usize,
    cost: &mut Cost,
    mut each: impl FnMut(Key, Mark, &IdRest),
) -> Result<(), Error> {
    let plain = |row: &Row<'_>| key_of_row(row).map(|key| each(key, UNMARKED, &NO_REST));
    match path {
        Path::Time => read(view.sql, BY_TIME, &[], range, limit, cost, plain),
        Path::Kind(kind) => read(view.sql, BY_KIND, &[kind.into()], range, limit, cost, plain),
        Path::Tag { tag, kind } => {
            // Start just below the exclusive bound, and take rows until `cost.rows` has grown by `limit`.
            let bound = tag_index::Row::highest(tag, kind, range.below);
            let end = cost.rows + limit as u64;
            let mut rows = view.segments()?.cursor(bound, tag, range.since)?;
            rows.seek(bound.below());
            cost.statements += 1;

            rows.take_down_to((tag, kind), range.floor(), |row| {
                each(row.key, row.mark, &row.id_rest);
                cost.rows += 1;
                cost.rows < end
            })
        }
    }
}

/// Reads up to `limit` rows of the index by kind, and adds to `keys` those whose author is in `authors`, a sorted list
/// of tags. Returns the key below which to continue, or `None` at the end of the range.
pub(crate) fn pick_keys(
    sql: &Connection,
    kind: u16,
    authors: &[i64],
    range: Range,
    limit: usize,
    keys: &mut Vec<Key>,
    cost: &mut Cost,
) -> Result<Option<Key>, Error> {
    let mut rows = 0;
    let mut last = None;
    let each = |row: &Row<'_>| {
        if authors.binary_search(&row.get(3)?).is_ok() {
            keys.push(key_of_row(row)?);
        }
        rows += 1;
        if rows == limit {
            last = Some(key_of_row(row)?);
        }
        Ok(())
    };

    read(sql, BY_KIND_WITH_AUTHOR, &[kind.into()], range, limit, cost, each)?;
    Ok(last)
}

/// Executes one of the scans' statements to its end; `leading` are the values of its leading columns.
fn read(
    sql: &Connection,
    statement: &str,
    leading: &[i64],
    range: Range,
    limit: usize,
    cost: &mut Cost,
    mut each: impl FnMut(&Row<'_>) -> Result<(), rusqlite::Error>,
) -> Result<(), Error> {
    let Key { time, id_order, seq } = range.below;
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let bounds = [time, id_order, seq, range.since, limit];

    let mut statement = sql.prepare_cached(statement)?;
    let mut rows = statement.query(params_from_iter(bounds.iter().chain(leading)))?;
    cost.statements += 1;

    while let Some(row) = rows.next()? {
        cost.rows += 1;
        each(row)?;
    }
    Ok(())
}

fn key_of_row(row: &Row<'_>) -> Result<Key, rusqlite::Error> {
    Ok(Key {
        time: row.get(0)?,
        id_order: row.get(1)?,
        seq: row.get(2)?,
    })
}
