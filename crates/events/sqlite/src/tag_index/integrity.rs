//! Checks that the runs of a shard can be searched (STORE-K06).
//!
//! A *shard* (`slice` in SQL) is a range of the tag index's keys, and a *run* is a sequence of its rows in
//! descending order. A run consists of *parts*, and a part of *blocks*. A look-up trusts a part's Bloom filter, its
//! *fence pointers* (the leading fields of each block's last row), and the run's newest time. If any is wrong, it
//! silently misses rows.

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

/// Deletes the parts that belong to no run, and the blocks that belong to no part.
const ORPHANS: &str = "
    DELETE FROM esker_tag_parts WHERE run NOT IN (SELECT run FROM esker_tag_runs);
    DELETE FROM esker_tag_blocks WHERE block >= coalesce(
        (SELECT first_block + blocks FROM esker_tag_parts WHERE first_block <= block ORDER BY first_block DESC LIMIT 1), 0)";

/// The number, the state, the rows and the newest time of each run of a shard.
fn runs(sql: &Connection, shard: usize) -> Result<Vec<(i64, String, usize, i64)>, Error> {
    let mut statement =
        sql.prepare_cached("SELECT run, state, rows, newest FROM esker_tag_runs WHERE slice = ?1")?;
    let runs = statement.query_map([shard], |row: &rusqlite::Row<'_>| row.try_into())?;
    Ok(runs.collect::<Result<_, _>>()?)
}

/// Returns `true` if a look-up finds every row that the runs of a shard should have.
pub(crate) fn is_sound(sql: &Connection, shard: usize) -> Result<bool, Error> {
    for (run, _, expected, newest) in runs(sql, shard)?
        .into_iter()
        .filter(|(_, state, ..)| state != "obsolete")
    {
        let mut count = 0;
        // The rows of a run must descend, so each lowers the bound for the next.
        let mut most = Some(Row::FIRST);
        for part in part::list(sql, run)? {
            let Some(rows) = sound_rows(sql, &part)? else {
                return Ok(false);
            };
            for row in rows {
                if Some(row) > most || shard_of(row.tag) != shard || row.key.time > newest {
                    return Ok(false);
                }
                count += 1;
                most = row.below();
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
    // `true` reads the Bloom filter too.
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
    Ok(Some(rows).filter(|rows| fences_match && rows.iter().all(|row| directory.may_have(row.tag))))
}

/// Returns `true` if a part names a run that does not exist. A new run could get that number, and so inherit the
/// part.
pub(crate) fn has_orphans(sql: &Connection) -> Result<bool, Error> {
    Ok(sql
        .prepare("SELECT 1 FROM esker_tag_parts WHERE run NOT IN (SELECT run FROM esker_tag_runs)")?
        .exists([])?)
}

/// Deletes the parts and blocks that damage has cut off from their runs.
pub(crate) fn delete_orphans(sql: &Connection) -> Result<(), Error> {
    Ok(sql.execute_batch(ORPHANS)?)
}

/// Unmarks a stored event that is wrongly marked as removed. Unfinished merges begin again, because they
/// may have dropped its rows already.
pub(crate) fn keep_rows(sql: &Connection, seq: i64) -> Result<(), Error> {
    sql.execute_batch(
        "UPDATE esker_tag_runs SET state = 'obsolete', rest = NULL WHERE state = 'building';
         UPDATE esker_tag_runs SET output = NULL WHERE output IS NOT NULL",
    )?;
    removed::set(sql, seq, false)
}
