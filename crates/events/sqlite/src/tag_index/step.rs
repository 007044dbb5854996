//! One step of a merge in the tag index.
//!
//! A merge combines several sorted *runs* of index rows into one, and drops the rows of removed events. All belong
//! to one *shard*, a range of the index's keys. Each step produces one *part* of the output, packed into blocks.
//! The inputs never change, so any connection can compute a step, and only storing it needs the writer.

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
    /// The number of the output run.
    pub(super) output: i64,
    /// The rows of the output so far.
    pub(super) written: usize,
    /// The parts of each input run.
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
    /// The number of rows that were read, including the dropped ones.
    pub(super) read: usize,
    /// The first row of the next step, if there is one.
    pub(super) rest: Option<Row>,
}

impl Compaction {
    /// True if both are the same merge at the same row.
    pub(super) fn is_level_with(&self, other: &Self) -> bool {
        self.first == other.first && self.identity() == other.identity()
    }

    /// Identifies this merge by the random stamps of its input parts, because the number of a run may be used
    /// again.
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
        // A merge reads all rows, so the runs need no bound on their times. `false` leaves out the table of the
        // older format.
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
            // Rows that might not fill a block stay for the next chunk. The call after the loop packs the rest.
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
