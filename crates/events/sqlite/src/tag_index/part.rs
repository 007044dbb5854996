//! A part of a segment: the blocks that one write has added, and the directory that finds a row among them. This
//! is part of the file format.
//!
//! A [block] packs about a page of rows, and a part's blocks have consecutive numbers. The *directory*, [`BlockIndex`],
//! has a Bloom filter of the part's tags, and a [fence](FencePointer) for each block, by which a binary search finds
//! the block of a row.

use std::ops::Range;

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, OptionalExtension as _, params},
};
use esker_events_api::audience::{Half, created_at};
use esker_nostr::EventId;

use crate::{
    columns::blob,
    keys,
    tag_index::{
        Row, block,
        bloom::{self, BloomFilter},
        damaged,
    },
};

/// The most rows of a part.
pub(super) const PART_ROWS: usize = 65_536;

/// The leading fields of a block's last, and so lowest, row. Consecutive blocks may have equal fences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FencePointer {
    tag: i64,
    kind: u16,
    /// The row's half. Together with `time`, it keeps the order of the shifted time in fewer bytes.
    is_public: bool,
    /// The event's real `created_at`, clamped to 32 bits.
    time: u32,
}

impl FencePointer {
    /// The size of a stored fence: 8 bytes of tag, 2 of kind and 4 of time. If any fence of a part is not public, all
    /// its fences have one more byte, for `is_public`.
    const NARROW: usize = 14;

    pub(super) fn of(row: &Row) -> Self {
        Self {
            tag: row.tag,
            kind: row.kind,
            // The right side is the lowest indexed time of the public half.
            is_public: row.key.time >= Half::Public.times(i64::MIN, i64::MAX).0,
            time: u32::try_from(created_at(row.key.time).max(0)).unwrap_or(u32::MAX),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[tag @ .., k0, k1, t0, t1, t2, t3], half) = bytes.split_first_chunk::<{ Self::NARROW }>()?;
        Some(Self {
            tag: i64::from_be_bytes(tag),
            kind: u16::from_be_bytes([k0, k1]),
            // A narrow fence has no byte for the half, and is public.
            is_public: half != [0],
            time: u32::from_be_bytes([t0, t1, t2, t3]),
        })
    }

    /// Encodes the fence in `NARROW` bytes, or in one more.
    fn bytes(self, width: usize) -> impl Iterator<Item = u8> {
        let bytes = self.tag.to_be_bytes().into_iter().chain(self.kind.to_be_bytes());
        bytes
            .chain(self.time.to_be_bytes())
            .chain([self.is_public.into()])
            .take(width)
    }
}

/// A part, without its directory.
#[derive(Debug, Clone)]
pub(super) struct Part {
    /// The numbers of its blocks in `esker_tag_blocks`.
    pub(super) blocks: Range<i64>,
    /// A random number that identifies the part in caches. Unlike the numbers of blocks, it is not used again after
    /// a rollback or a merge.
    pub(super) stamp: i64,
    /// The fence pointer of the part's last block.
    pub(super) last: FencePointer,
    /// The number of blocks in the whole segment.
    pub(super) segment_blocks: u64,
}

impl Part {
    /// Returns `true` if the part reaches into the tags of ids, which every insert searches for a duplicate.
    /// Those tags are the lowest of the index, and the all-zero id has the highest of them.
    pub(super) fn has_ids(&self) -> bool {
        self.last.tag <= keys::id(EventId([0; 32]))
    }
}

/// The fence of each block of a part, and a Bloom filter of its tags.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BlockIndex {
    pub(super) fences: Box<[FencePointer]>,
    pub(super) filter: BloomFilter,
}

impl BlockIndex {
    /// Reads a part's directory. Leaving out the filter saves memory, and every tag then passes it.
    pub(super) fn read(sql: &Connection, part: &Part, with_filter: bool) -> Result<Self, Error> {
        let mut statement = sql.prepare_cached(
            "SELECT fences, iif(?2, filter, x''), length(last) FROM esker_tag_parts WHERE first_block = ?1",
        )?;
        let mut rows = statement.query(params![part.blocks.start, with_filter])?;
        let row = rows.next()?.ok_or_else(damaged)?;

        // The length of the column `last` is the width of this part's fences.
        let fences = blob(row, 0)?.chunks_exact(FencePointer::NARROW.max(row.get(2)?));
        Ok(Self {
            fences: fences.filter_map(FencePointer::from_bytes).collect(),
            filter: BloomFilter::decode(blob(row, 1)?),
        })
    }

    /// The approximate size in memory, with 128 bytes for overhead.
    pub(super) fn bytes(&self) -> u64 {
        (128 + size_of_val(&*self.fences) + self.filter.bytes()) as u64
    }
}

/// The parts of a segment, in the order of their rows.
pub(super) fn list(sql: &Connection, segment: i64) -> Result<Vec<Part>, Error> {
    let mut statement = sql.prepare_cached(
        "SELECT first_block, first_block + blocks, stamp, last, \
         (SELECT max(sum(blocks), 0) FROM esker_tag_parts WHERE run = ?1) FROM esker_tag_parts WHERE run = ?1 ORDER BY first_block",
    )?;
    let part = |row: &rusqlite::Row<'_>| {
        Ok(Part {
            blocks: row.get(0)?..row.get(1)?,
            stamp: row.get(2)?,
            last: FencePointer::from_bytes(blob(row, 3)?).ok_or_else(damaged)?,
            segment_blocks: row.get(4)?,
        })
    };
    statement.query_and_then([segment], part)?.collect()
}

/// A block of the file, if it is there.
pub(super) fn read_block(sql: &Connection, number: i64) -> Result<Option<block::BlockDecoder>, Error> {
    let mut statement = sql.prepare_cached(BLOCK)?;
    Ok(statement
        .query_row([number], |row| row.get(0))
        .optional()?
        .map(block::BlockDecoder::new))
}

/// The rows of a block, which are none if it is missing or malformed.
pub(super) fn readable_rows(sql: &Connection, block: i64) -> Result<Vec<Row>, Error> {
    let mut reader = read_block(sql, block)?;
    // `Row::FIRST` is the highest possible row, so the decoder skips none.
    let rows = std::iter::from_fn(|| reader.as_mut()?.next(&Row::FIRST).transpose());
    Ok(rows.collect::<Result<_, _>>().unwrap_or_default())
}

pub(crate) const BLOCK: &str = "SELECT packed FROM esker_tag_blocks WHERE block = ?1";
/// The next free block number. It is also above the range of the last part, in case that part's blocks are missing.
const NEXT_BLOCK: &str = "SELECT 1 + max(coalesce((SELECT max(block) FROM esker_tag_blocks), 0), \
    coalesce((SELECT first_block + blocks - 1 FROM esker_tag_parts ORDER BY first_block DESC LIMIT 1), 0))";

/// A part that is not in the file yet.
#[derive(Default)]
pub(super) struct PartBuilder {
    pub(super) blocks: Vec<Vec<u8>>,
    pub(super) rows: usize,
    /// The fence of each block.
    fences: Vec<FencePointer>,
    /// The distinct tags, for the Bloom filter.
    tags: Vec<i64>,
    /// The latest time of any row.
    newest: Option<i64>,
}

impl PartBuilder {
    /// Packs rows from the start of `rows` into blocks, and returns how many it has packed. Unless `are_last` is set,
    /// it leaves a remainder that might not fill a block, which the caller passes again with the next rows.
    pub(super) fn add(&mut self, rows: &[Row], are_last: bool) -> usize {
        let mut done = 0;
        let left = if are_last { 0 } else { block::MOST_ROWS };
        while done + left < rows.len() {
            let mut block = Vec::with_capacity(4 << 10);
            done += block::pack(&rows[done..], &mut block);
            self.blocks.push(block);
            self.fences.push(FencePointer::of(&rows[done - 1]));
        }

        for row in &rows[..done] {
            self.newest = self.newest.max(Some(row.key.time));
            if self.tags.last() != Some(&row.tag) {
                self.tags.push(row.tag);
            }
        }
        self.rows += done;
        done
    }

    /// Writes the part at the end of a segment, unless the part is empty.
    pub(super) fn append(self, sql: &Connection, segment: i64) -> Result<(), Error> {
        let Self {
            blocks,
            fences,
            tags,
            newest,
            ..
        } = self;
        let width = FencePointer::NARROW + usize::from(fences.iter().any(|fence| !fence.is_public));
        let fences: Vec<u8> = fences.iter().flat_map(|fence| fence.bytes(width)).collect();
        let Some(last) = fences.rchunks_exact(width).next() else {
            return Ok(());
        };

        let first: i64 = sql.prepare_cached(NEXT_BLOCK)?.query_row([], |row| row.get(0))?;
        let mut insert =
            sql.prepare_cached("INSERT INTO esker_tag_blocks (block, packed) VALUES (?1, ?2)")?;
        for (number, block) in (first..).zip(&blocks) {
            insert.execute(params![number, block])?;
        }

        sql.prepare_cached(
            "INSERT INTO esker_tag_parts (first_block, blocks, run, stamp, last, fences, filter) \
             VALUES (?1, ?2, ?3, random(), ?4, ?5, ?6)",
        )?
        .execute(params![
            first,
            blocks.len(),
            segment,
            last,
            fences,
            bloom::encode(&tags)
        ])?;
        sql.prepare_cached("UPDATE esker_tag_runs SET newest = max(newest, ?2) WHERE run = ?1")?
            .execute(params![segment, newest])?;
        Ok(())
    }
}

/// Deletes up to `most` blocks of a part, and the part itself once it is empty. Returns the number of deleted
/// blocks.
///
/// It deletes from the end. A shortened part loses its directory, so it must not be one that readers use.
pub(super) fn delete(sql: &Connection, part: &Part, most: usize) -> Result<usize, Error> {
    let Range { start, end } = part.blocks;
    let from = end.saturating_sub_unsigned(most as u64).max(start);
    if from == start {
        sql.prepare_cached("DELETE FROM esker_tag_parts WHERE first_block = ?1")?
            .execute([start])?;
    } else {
        sql.prepare_cached(
            "UPDATE esker_tag_parts SET blocks = ?2 - ?1, fences = x'', filter = x'' WHERE first_block = ?1",
        )?
        .execute([start, from])?;
    }

    let mut blocks = sql.prepare_cached("DELETE FROM esker_tag_blocks WHERE block >= ?1 AND block < ?2")?;
    blocks.execute([from, end])?;
    Ok((from..end).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_k09_rows_that_come_in_chunks_fill_the_same_blocks() {
        let rows: Vec<_> = (0..5_000)
            .rev()
            .map(|seq| {
                Row::unmarked(
                    seq / 700,
                    1,
                    keys::Key {
                        time: seq / 9,
                        id_order: seq,
                        seq,
                    },
                )
            })
            .collect();
        let (mut whole, mut chunked, mut waiting) =
            (PartBuilder::default(), PartBuilder::default(), Vec::new());
        whole.add(&rows, true);
        for chunk in rows.chunks(100) {
            waiting.extend(chunk);
            waiting.drain(..chunked.add(&waiting, false));
        }
        chunked.add(&waiting, true);
        assert_eq!((chunked.blocks, chunked.fences), (whole.blocks, whole.fences));
        assert_eq!(
            (chunked.rows, chunked.tags.len(), chunked.newest),
            (5_000, 8, Some(555))
        );
    }
}
