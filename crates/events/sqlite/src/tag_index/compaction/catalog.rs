//! The table of segments, `esker_tag_runs`, and the changes that a [`Compactor`] makes to it.
//!
//! A segment is created as `Building`, gets its parts, and is published as `Live`. It becomes `Obsolete` when the
//! output of its merge is published, and its row goes with its last block.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, OptionalExtension as _, params},
};

use super::Compactor;
use crate::tag_index::{
    Row,
    part::{self, PartBuilder},
    shards,
};

/// A row of `esker_tag_runs`.
pub(super) struct Segment {
    pub(super) number: i64,
    pub(super) state: SegmentState,
    /// The number of rows written so far.
    pub(super) rows: usize,
    /// The segment into which this one is being merged.
    pub(super) output: Option<i64>,
    /// For the output of an unfinished merge, the first input row that was not read yet.
    pub(super) rest: Option<[u8; Row::BYTES]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentState {
    /// The output of an unfinished merge, which readers ignore.
    Building,
    /// Readers use the segment, even while it is the input of a merge.
    Live,
    /// The segment was replaced, and its blocks wait for deletion.
    Obsolete,
}

impl Compactor<'_> {
    /// The segments of a shard, the smallest first.
    pub(super) fn segments_of(&self, shard: usize) -> Result<Vec<Segment>, Error> {
        let segment = |row: &rusqlite::Row<'_>| {
            let state = match row.get_ref(1)?.as_str()? {
                "building" => SegmentState::Building,
                "live" => SegmentState::Live,
                _ => SegmentState::Obsolete,
            };
            Ok(Segment {
                number: row.get(0)?,
                state,
                rows: row.get(2)?,
                output: row.get(3)?,
                rest: row.get(4)?,
            })
        };

        let mut statement = self
            .sql
            .prepare_cached("SELECT run, state, rows, output, rest FROM esker_tag_runs WHERE slice = ?1")?;
        let mut segments: Vec<Segment> = statement.query_map([shard], segment)?.collect::<Result<_, _>>()?;
        segments.sort_unstable_by_key(|segment| (segment.rows, segment.number));
        Ok(segments)
    }

    /// Creates an empty segment in the state `Building`, and returns its number. The column `newest` is the latest time
    /// of any row in the segment, so it starts at the minimum.
    pub(super) fn create_segment(&self, shard: usize) -> Result<i64, Error> {
        self.sql
            .prepare_cached("INSERT INTO esker_tag_runs (slice, state, rows, began, clean_to, newest) VALUES (?1, 'building', 0, ?2, ?3, ?4)")?
            .execute(params![shard, self.now, self.newest_offset, i64::MIN])?;
        Ok(self.sql.last_insert_rowid())
    }

    /// Begins a merge by creating its output segment, and assigning the inputs to it.
    pub(super) fn begin_merge<'r>(
        &self,
        shard: usize,
        inputs: impl IntoIterator<Item = &'r Segment>,
    ) -> Result<(), Error> {
        let output = self.create_segment(shard)?;
        let mut statement = self
            .sql
            .prepare_cached("UPDATE esker_tag_runs SET output = ?2 WHERE run = ?1")?;
        for input in inputs {
            statement.execute([input.number, output])?;
        }
        Ok(())
    }

    /// Records how far the merge into `output` has come.
    pub(super) fn save_progress(&self, output: i64, rows: usize, rest: Row) -> Result<(), Error> {
        self.sql
            .prepare_cached("UPDATE esker_tag_runs SET rows = ?2, rest = ?3 WHERE run = ?1")?
            .execute(params![output, rows, rest.bytes()])?;
        Ok(())
    }

    /// Lets readers use a segment in place of its inputs.
    ///
    /// An empty segment becomes obsolete at once. `restamp` gives the shard a new random version, which invalidates the
    /// caches of all processes.
    pub(super) fn publish(&self, shard: usize, segment: i64, rows: usize) -> Result<(), Error> {
        self.sql
            .prepare_cached("UPDATE esker_tag_runs SET state = 'obsolete', output = NULL WHERE slice = ?1 AND output = ?2")?
            .execute(params![shard, segment])?;
        self.sql
            .prepare_cached("UPDATE esker_tag_runs SET state = iif(?2 > 0, 'live', 'obsolete'), rows = ?2, rest = NULL WHERE run = ?1")?
            .execute(params![segment, rows])?;
        shards::restamp(self.sql, shard)
    }

    /// Adds a part to the end of a segment, after deleting up to as many obsolete blocks. SQLite writes the page of a
    /// deleted block too, so reusing it in the same transaction saves a write. The newest blocks are deleted first,
    /// because the WAL may have their pages already.
    pub(super) fn append_part(&self, segment: i64, packed: PartBuilder) -> Result<(), Error> {
        // `slice >= 0` skips the segments that `rewrite` has moved aside. The unary plus keeps SQLite from using the
        // index by slice, through which it would read all segments.
        let mut newest_obsolete = self.sql.prepare_cached(
            "SELECT run FROM esker_tag_runs WHERE state = 'obsolete' AND +slice >= 0 ORDER BY run DESC LIMIT 1",
        )?;
        let mut needed = packed.blocks.len();
        while needed > 0
            && let Some(obsolete) = newest_obsolete.query_row([], |row| row.get(0)).optional()?
        {
            needed -= self.delete_blocks(obsolete, needed)?;
        }

        packed.append(self.sql, segment)
    }

    /// Deletes up to `most` blocks from the last part of an obsolete segment, and the segment once it is empty.
    /// Returns the number of deleted blocks.
    pub(super) fn delete_blocks(&self, segment: i64, most: usize) -> Result<usize, Error> {
        let mut deleted = 0;
        if let Some(part) = part::list(self.sql, segment)?.last() {
            self.cache.forget(part);
            deleted = part::delete(self.sql, part, most)?;
        }

        self.sql
            .prepare_cached("DELETE FROM esker_tag_runs WHERE run = ?1 AND NOT EXISTS (SELECT 1 FROM esker_tag_parts WHERE run = ?1)")?
            .execute([segment])?;
        Ok(deleted)
    }
}
