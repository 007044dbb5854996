//! Reads one segment of the tag index in descending order, and skips the blocks that a read does not need.
//!
//! A binary search of the [fences](FencePointer) in a part's [directory](BlockIndex) finds the first block that reaches
//! down to a row: among blocks with the fences 80, 50 and 20, a search for 60 begins in the second.

use std::{ops::RangeInclusive, sync::Arc};

use esker_db_sqlite::{Error, rusqlite::Connection};

use crate::tag_index::{
    Row,
    block::BlockDecoder,
    damaged,
    part::{self, BlockIndex, FencePointer},
    segments::{Parts, SegmentCache},
};

/// The read position in one segment.
pub(super) struct SegmentCursor {
    /// An upper bound of the times of the segment's rows.
    pub(super) newest_time: i64,
    parts: Parts,
    /// The first block that may be read next.
    next_block: BlockPosition,
    /// The current part's position in `parts`, and its block index.
    directory: Option<(usize, Arc<BlockIndex>)>,
    /// The current block, with its fence pointer.
    pub(super) block: Option<(FencePointer, BlockDecoder)>,
}

/// The index of a part in its segment, and of a block within that part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BlockPosition {
    part: usize,
    block: usize,
}

impl BlockPosition {
    fn start_of(part: usize) -> Self {
        Self { part, block: 0 }
    }
}

impl SegmentCursor {
    /// Returns a cursor at the highest of `tags`, or `None` if the segment is known to have none of them.
    pub(super) fn open(
        sql: &Connection,
        cache: &SegmentCache,
        parts: &Parts,
        newest_time: i64,
        tags: RangeInclusive<i64>,
    ) -> Result<Option<Self>, Error> {
        let (lowest_tag, highest_tag) = tags.into_inner();
        let first_part =
            parts.partition_point(|part| part.last > FencePointer::of(&Row::first_of(highest_tag)));
        let Some(part) = parts.get(first_part) else {
            return Ok(None);
        };

        let directory = cache.directory(sql, part)?;
        // The Bloom filter can rule out a segment only if a single tag is wanted.
        if lowest_tag == highest_tag && !directory.filter.may_have(lowest_tag) {
            return Ok(None);
        }
        Ok(Some(Self {
            newest_time,
            parts: Arc::clone(parts),
            next_block: BlockPosition::start_of(first_part),
            directory: Some((first_part, directory)),
            block: None,
        }))
    }

    /// The next row that is not above `ceiling`.
    pub(super) fn next(
        &mut self,
        sql: &Connection,
        cache: &SegmentCache,
        ceiling: &Row,
    ) -> Result<Option<Row>, Error> {
        let wanted = FencePointer::of(ceiling);
        loop {
            // The current block is of use only if it reaches down to `ceiling`.
            if let Some((_, block)) = self.block.as_mut().filter(|(fence, _)| *fence <= wanted)
                && let Some(row) = block.next(ceiling).map_err(|_| damaged())?
            {
                return Ok(Some(row));
            }
            if !self.read_block(sql, cache, wanted)? {
                return Ok(None);
            }
        }
    }

    /// Loads the next block whose fence is not above `wanted`. Returns `false` if there is none.
    fn read_block(
        &mut self,
        sql: &Connection,
        cache: &SegmentCache,
        wanted: FencePointer,
    ) -> Result<bool, Error> {
        // Skips the parts that lie entirely above `wanted`. `max` keeps the position from moving backwards.
        let parts_above = self.parts.partition_point(|part| part.last > wanted);
        self.next_block = self.next_block.max(BlockPosition::start_of(parts_above));
        let part_index = self.next_block.part;
        let Some(part) = self.parts.get(part_index) else {
            return Ok(false);
        };

        let directory = match self.directory.take() {
            Some((loaded, directory)) if loaded == part_index => directory,
            _ => cache.directory(sql, part)?,
        };

        let blocks_above = directory.fences.partition_point(|fence| *fence > wanted);
        let block_index = blocks_above.max(self.next_block.block);
        let (fence, number_in_file) = directory
            .fences
            .get(block_index)
            .zip(part.blocks.clone().nth(block_index))
            .ok_or_else(damaged)?;
        self.block = Some((
            *fence,
            part::read_block(sql, number_in_file)?.ok_or_else(damaged)?,
        ));

        self.next_block = if block_index + 1 < directory.fences.len() {
            BlockPosition {
                part: part_index,
                block: block_index + 1,
            }
        } else {
            BlockPosition::start_of(part_index + 1)
        };
        self.directory = Some((part_index, directory));
        Ok(true)
    }
}
