//! Checks that the tag index can be searched (STORE-K06), and repairs some kinds of damage.
//!
//! A look-up trusts a part's Bloom filter, its fence pointers, and the newest event time that is recorded for the
//! segment. If any is wrong, it silently misses rows.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection},
};

use crate::tag_index::{
    Row,
    part::{self, BlockIndex, FencePointer, Part},
    removed,
    shards::shard_of,
};

/// Deletes the parts that belong to no segment, and the blocks that belong to no part.
///
/// The subquery finds the end of the last part that begins at or before a block. A block from that end on has no part.
const ORPHANS: &str = "
    DELETE FROM esker_tag_parts WHERE run NOT IN (SELECT run FROM esker_tag_runs);
    DELETE FROM esker_tag_blocks WHERE block >= coalesce(
        (SELECT first_block + blocks FROM esker_tag_parts WHERE first_block <= block ORDER BY first_block DESC LIMIT 1), 0)";

/// Returns the id, the state, the number of rows and the newest event time of each segment of a shard.
fn segments(sql: &Connection, shard: usize) -> Result<Vec<(i64, String, usize, i64)>, Error> {
    let mut statement =
        sql.prepare_cached("SELECT run, state, rows, newest FROM esker_tag_runs WHERE slice = ?1")?;
    let segments = statement.query_map([shard], |row: &rusqlite::Row<'_>| row.try_into())?;
    Ok(segments.collect::<Result<_, _>>()?)
}

/// Returns `true` if a look-up finds every row that the segments of a shard should have.
pub(crate) fn is_sound(sql: &Connection, shard: usize) -> Result<bool, Error> {
    for (segment, _, expected, newest) in segments(sql, shard)?
        .into_iter()
        .filter(|(_, state, ..)| state != "obsolete")
    {
        let mut count = 0;
        // The highest value that the next row may have, or `None` if no row can follow. It begins as the highest
        // possible row, and each row lowers it to just below itself, because rows must descend.
        let mut upper_bound = Some(Row::FIRST);
        for part in part::list(sql, segment)? {
            let Some(rows) = sound_rows(sql, &part)? else {
                return Ok(false);
            };
            for row in rows {
                if Some(row) > upper_bound || shard_of(row.tag) != shard || row.key.time > newest {
                    return Ok(false);
                }
                count += 1;
                upper_bound = row.below();
            }
        }

        if count != expected {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads the rows of a part. Returns `None` if a block is unreadable, or if the part's fence pointers or its Bloom
/// filter would hide a row.
fn sound_rows(sql: &Connection, part: &Part) -> Result<Option<Vec<Row>>, Error> {
    let directory = BlockIndex::read(sql, part, true)?;
    let mut rows = Vec::new();
    let mut fences = Vec::new();
    for block in part.blocks.clone() {
        let own = part::readable_rows(sql, block)?;
        let Some(last) = own.last() else { return Ok(None) };
        fences.push(FencePointer::of(last));
        rows.extend(own);
    }

    let fences_match = *fences == *directory.fences && fences.last() == Some(&part.last);
    Ok(Some(rows).filter(|rows| fences_match && rows.iter().all(|row| directory.filter.may_have(row.tag))))
}

/// Returns `true` if a part names a segment that does not exist. A new segment could get that number, and so inherit
/// the part.
pub(crate) fn has_orphans(sql: &Connection) -> Result<bool, Error> {
    Ok(sql
        .prepare("SELECT 1 FROM esker_tag_parts WHERE run NOT IN (SELECT run FROM esker_tag_runs)")?
        .exists([])?)
}

/// Deletes the parts and blocks that damage has cut off from their segments.
pub(crate) fn delete_orphans(sql: &Connection) -> Result<(), Error> {
    Ok(sql.execute_batch(ORPHANS)?)
}

/// Unmarks a stored event that is wrongly marked as removed. Unfinished merges begin again, because they may have
/// dropped its rows already.
pub(crate) fn keep_rows(sql: &Connection, seq: i64) -> Result<(), Error> {
    // Discard each half-built segment with the position of its merge (`rest`), and detach the input segments from it
    // (`output`).
    sql.execute_batch(
        "UPDATE esker_tag_runs SET state = 'obsolete', rest = NULL WHERE state = 'building';
         UPDATE esker_tag_runs SET output = NULL WHERE output IS NOT NULL",
    )?;
    removed::set(sql, seq, false)
}
