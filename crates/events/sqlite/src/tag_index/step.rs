//! One step of a merge in the tag index.
//!
//! A merge proceeds in steps. Each step produces one *part* of the output segment, packed into page-sized blocks. The
//! input segments never change, so any connection can compute a step. Only storing the part needs the write lock.

use esker_db_sqlite::{Error, rusqlite::Connection};

use crate::tag_index::{
    Row,
    cursor::MergeIterator,
    part::PartBuilder,
    removed::Removed,
    segments::{Parts, SegmentCache},
    shards::shard_start,
};

/// A merge reads this many rows at a time, so that they stay in the processor's cache until they are packed.
const CHUNK: usize = 2_048;

/// The progress of an unfinished merge, as read from one snapshot of the database.
pub(super) struct Compaction {
    pub(super) shard: usize,
    /// The number of the output segment.
    pub(super) output: i64,
    /// The number of rows in the output so far.
    pub(super) written: usize,
    /// The parts of each input segment.
    pub(super) inputs: Vec<Parts>,
    /// The number of rows in all inputs.
    pub(super) total: usize,
    /// The highest row that was not read yet, at which the next step begins.
    pub(super) first: Row,
}

/// The next part of a merge's output, which is not in the file yet.
pub(super) struct CompactionStep {
    pub(super) merge: Compaction,
    pub(super) packed: PartBuilder,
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

    /// Returns numbers that identify this merge. A segment's number may be used again, so they include the `stamp` of
    /// each input part, which is a random id.
    pub(super) fn identity(&self) -> Vec<i64> {
        let parts = self.inputs.iter().flat_map(|segment| &**segment);
        parts.map(|part| part.stamp).chain([self.output]).collect()
    }

    /// Reads up to `most` rows, and packs those whose events are not in `removed`.
    pub(super) fn step(
        self,
        sql: &Connection,
        cache: &SegmentCache,
        removed: &mut Removed<'_>,
        most: usize,
    ) -> Result<CompactionStep, Error> {
        // The cursor descends from `self.first` to the shard's lowest key. It takes an upper bound for each segment's
        // event times, and `i64::MAX` sets none. `false` leaves out the table of unpacked rows, which only an older
        // file format has.
        let mut cursor = MergeIterator::new(
            sql,
            cache,
            self.inputs.iter().map(|parts| (i64::MAX, parts)),
            false,
            self.first,
            shard_start(self.shard),
        )?;

        let mut packed = PartBuilder::default();
        let mut rows = Vec::new();
        let mut read = 0;
        while let taken @ 1.. = cursor.take(CHUNK.min(most - read), &mut rows)? {
            read += taken;
            removed.drop_from(&mut rows)?;
            // `add` returns the number of rows that it has packed. With `false`, it leaves those that might not fill
            // a block for the next chunk. With `true`, after the loop, it packs them all.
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
