//! One step of a merge. Its inputs never change, so any connection can read and pack its rows.

use esker_db_sqlite::{Error, rusqlite::Connection};

use crate::tag_index::{
    Row,
    cursor::MergeIterator,
    part::Packed,
    removed::Removed,
    runs::{Parts, RunCache},
    shards::shard_start,
};

/// A merge reads this many rows at a time, so that they stay in the processor's cache until they are packed.
const CHUNK: usize = 2_048;

/// A merge that has begun, as one snapshot has it.
pub(super) struct Compaction {
    pub(super) shard: usize,
    pub(super) output: i64,
    /// The rows of the output so far.
    pub(super) written: usize,
    pub(super) inputs: Vec<Parts>,
    /// The rows of all inputs.
    pub(super) total: usize,
    /// The first row that was not read yet.
    pub(super) first: Row,
}

/// The next part of a merge's output, which is not in the file yet.
pub(super) struct CompactionStep {
    pub(super) merge: Compaction,
    pub(super) packed: Packed,
    /// The rows that were read, with those of removed events.
    pub(super) read: usize,
    /// The first row of the next step, if there is one.
    pub(super) rest: Option<Row>,
}

impl Compaction {
    /// True if both are the same merge at the same row.
    pub(super) fn is_level_with(&self, other: &Self) -> bool {
        self.first == other.first && self.identity() == other.identity()
    }

    /// Identifies this merge by the stamps of its inputs, because the number of a run may be used again.
    pub(super) fn identity(&self) -> Vec<i64> {
        let parts = self.inputs.iter().flat_map(|run| &**run);
        parts.map(|part| part.stamp).chain([self.output]).collect()
    }

    /// Reads and packs the next rows, up to a number.
    pub(super) fn step(
        self,
        sql: &Connection,
        cache: &RunCache,
        removed: &mut Removed<'_>,
        most: usize,
    ) -> Result<CompactionStep, Error> {
        let mut cursor = MergeIterator::new(
            sql,
            cache,
            self.inputs.iter().map(|parts| (i64::MAX, parts)),
            false,
            self.first,
            shard_start(self.shard),
        )?;

        let mut packed = Packed::default();
        let mut rows = Vec::new();
        let mut read = 0;
        while let taken @ 1.. = cursor.take(CHUNK.min(most - read), &mut rows)? {
            read += taken;
            removed.drop_from(&mut rows)?;
            rows.drain(..packed.add(&rows, false));
        }
        packed.add(&rows, true);

        Ok(CompactionStep {
            merge: self,
            packed,
            read,
            rest: cursor.next()?,
        })
    }
}
