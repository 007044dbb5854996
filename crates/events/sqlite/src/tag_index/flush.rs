//! Writes a slice of the waiting tag rows to the file, and deletes the rows of removed events from it.

use std::{collections::HashMap, sync::Arc};

use esker_db_sqlite::{
    Error, Savepoint,
    rusqlite::{Connection, params, params_from_iter},
};

use crate::{
    columns::blob,
    keys::Key,
    tag_index::{
        Row, TagCache,
        slices::{SLICES, Slices, slice_of, slice_start},
    },
};

/// Writes the next slice, in key order, and gives the number of rows.
///
/// Slices take turns. After a turn of every slice, no row of a removed event is left. Its tombstone is deleted when every slice is
/// also complete up to the event: until then, another process may still have its rows in memory, and would write them.
pub(crate) fn flush_slice(
    savepoint: &mut Savepoint<'_>,
    tag_cache: &Arc<TagCache>,
    tombstones: &Tombstones,
) -> Result<usize, Error> {
    let mut slices = Slices::read(savepoint.connection())?;
    let slice = slices.next();
    let complete = slices.complete_to[slice];
    let (derived_to, waiting) = tag_cache.waiting(slice, complete);

    let mut inserts: Vec<(i64, Row)> = waiting
        .into_iter()
        .filter(|(_, row)| !tombstones.0.contains_key(&row.key.seq))
        .collect();
    inserts.sort_unstable_by_key(|(tag, row)| (*tag, row.kind, row.key));
    let mut deletes = tombstones.rows(slice, complete);
    deletes.sort_unstable_by_key(|(tag, row)| (*tag, row.kind, row.key));

    insert_rows(savepoint.connection(), &inserts)?;
    delete_rows(savepoint.connection(), &deletes)?;
    slices.complete_to[slice] = derived_to;
    slices.flushes += 1;
    slices.write(savepoint.connection())?;
    if let Some(done) = slices.flushes.checked_sub(SLICES as u64) {
        savepoint
            .connection()
            .prepare_cached("DELETE FROM esker_tag_tombstones WHERE flush <= ?1 AND seq <= ?2")?
            .execute(params![done, slices.least()])?;
    }

    let tag_cache = Arc::clone(tag_cache);
    savepoint.after_commit(move || tag_cache.flushed(slice, derived_to));
    Ok(inserts.len() + deletes.len())
}

/// Leaves the rows of a removed event to the next flushes.
pub(crate) fn add_tombstone(sql: &Connection, rows: &crate::tag_index::rows::TagRows) -> Result<(), Error> {
    if rows.tags.is_empty() {
        return Ok(());
    }
    let tags: Vec<u8> = rows.tags.iter().flat_map(|tag| tag.to_be_bytes()).collect();
    sql.prepare_cached(
        "INSERT INTO esker_tag_tombstones (flush, seq, kind, time, id_order, tags)
         VALUES ((SELECT flushes FROM esker_event_store), ?1, ?2, ?3, ?4, ?5)",
    )?
    .execute(params![
        rows.key.seq,
        rows.kind,
        rows.key.time,
        rows.key.id_order,
        tags
    ])?;
    Ok(())
}

/// The removed events that may still have rows in the index, by `seq`, each with its tags in order.
pub(crate) struct Tombstones(HashMap<i64, (Row, Box<[i64]>)>);

impl Tombstones {
    pub(crate) fn read(sql: &Connection) -> Result<Self, Error> {
        let mut statement =
            sql.prepare_cached("SELECT seq, kind, time, id_order, tags FROM esker_tag_tombstones")?;
        let mut tombstones = statement.query([])?;
        let mut all = HashMap::new();
        while let Some(tombstone) = tombstones.next()? {
            let key = Key {
                seq: tombstone.get(0)?,
                time: tombstone.get(2)?,
                id_order: tombstone.get(3)?,
            };
            let kind = tombstone.get(1)?;
            let (tags, _) = blob(tombstone, 4)?.as_chunks::<8>();
            let tags = tags.iter().map(|tag| i64::from_be_bytes(*tag)).collect();
            all.insert(key.seq, (Row { kind, key }, tags));
        }
        Ok(Self(all))
    }

    pub(crate) fn has(&self, seq: i64) -> bool {
        self.0.contains_key(&seq)
    }

    /// The rows of a slice up to `complete`, the `seq` up to which the file has all rows.
    fn rows(&self, slice: usize, complete: i64) -> Vec<(i64, Row)> {
        let start = slice_start(slice);
        let mut rows = Vec::new();
        for (row, tags) in self.0.values().filter(|(row, _)| row.key.seq <= complete) {
            let first = tags.partition_point(|tag| *tag < start);
            let tags = tags[first..].iter().take_while(|tag| slice_of(**tag) == slice);
            rows.extend(tags.map(|tag| (*tag, *row)));
        }
        rows
    }
}

/// The rows that one statement inserts.
const ROWS_AT_ONCE: usize = 32;

fn insert_rows(sql: &Connection, rows: &[(i64, Row)]) -> Result<(), Error> {
    let (many, rest) = rows.split_at(rows.len() - rows.len() % ROWS_AT_ONCE);
    for (rows, at_once) in [(many, ROWS_AT_ONCE), (rest, 1)] {
        if rows.is_empty() {
            continue;
        }
        let values = vec!["(?, ?, ?, ?, ?)"; at_once].join(", ");
        let mut statement = sql.prepare_cached(&format!(
            "INSERT OR IGNORE INTO esker_events_by_tag (tag, kind, time, id_order, seq) VALUES {values}"
        ))?;
        let columns =
            |&(tag, Row { kind, key }): &(i64, Row)| [tag, kind.into(), key.time, key.id_order, key.seq];
        for rows in rows.chunks(at_once) {
            statement.execute(params_from_iter(rows.iter().flat_map(columns)))?;
        }
    }
    Ok(())
}

fn delete_rows(sql: &Connection, rows: &[(i64, Row)]) -> Result<(), Error> {
    let mut statement = sql.prepare_cached(
        "DELETE FROM esker_events_by_tag WHERE tag = ?1 AND kind = ?2 AND time = ?3 AND id_order = ?4 AND seq = ?5",
    )?;
    for (tag, Row { kind, key }) in rows {
        statement.execute(params![tag, kind, key.time, key.id_order, key.seq])?;
    }
    Ok(())
}
