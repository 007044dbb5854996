//! Reads the rows that the tag index has on disk, and caches what is needed to locate them.
//!
//! A segment is *live* if it is complete and has not been merged into another segment. Readers merge all live segments
//! of a shard, and the [unpacked](super::unpacked) rows of an older file format, which belong to no segment.

use std::{
    cmp::Reverse,
    sync::{Arc, Mutex, PoisonError},
};

use esker_db_sqlite::{Error, rusqlite::Connection};
use esker_events_api::cache;
use quick_cache::{Weighter, sync::Cache};

use crate::{
    keys::Key,
    tag_index::{
        Row,
        cursor::MergeIterator,
        part::{self, BlockIndex, Part},
        shards::{SHARDS, Shards, shard_of},
    },
};

/// The parts of a segment, in order.
pub(super) type Parts = Arc<[Part]>;

/// The live segments of one shard.
#[derive(Debug)]
struct LiveSegments {
    /// The shard's stamp when this list was read.
    stamp: i64,
    /// Each segment with an upper bound of its rows' times. The segment with the latest bound comes first.
    segments: Vec<(i64, Parts)>,
}

/// Makes the cache measure directories in bytes.
#[derive(Clone)]
struct DirectoryWeighter;

impl Weighter<i64, Arc<BlockIndex>> for DirectoryWeighter {
    fn weight(&self, _: &i64, directory: &Arc<BlockIndex>) -> u64 {
        directory.bytes()
    }
}

/// The approximate size of a directory for each block, in bytes.
const BYTES_PER_BLOCK: u64 = 128;

/// The share of a part's Bloom filter that is kept in memory (STORE-F17).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FilterSize {
    Whole,
    /// The filter is folded to half its size, and so lets more absent tags pass.
    Half,
    None,
}

impl FilterSize {
    /// Chooses the size of a part's filter when the cache of directories has `used` bytes of its `capacity`.
    ///
    /// Every search needs the fences, while filters only save reads. So filters are halved once the cache is a quarter
    /// full, and left out once it is three quarters full. There are two exceptions:
    ///
    /// - Every insert searches the tags of event ids for a duplicate. Parts with those tags keep half a filter until
    ///   the cache is seven eighths full.
    /// - A small segment keeps its whole filter, which needs little memory and saves as many reads as a large one.
    fn choose(part: &Part, used: u64, capacity: u64) -> Self {
        let eighth = capacity / 8;
        // A segment is small if one such segment for each shard fits into an eighth of the cache.
        let is_small_segment = part.segment_blocks <= eighth / SHARDS as u64 / BYTES_PER_BLOCK;
        let limit = if part.has_ids() { 7 * eighth } else { 6 * eighth };
        if is_small_segment || used < 2 * eighth {
            Self::Whole
        } else if used < limit {
            Self::Half
        } else {
            Self::None
        }
    }
}

/// Caches the list of each shard's segments, and the directories of their parts. Entries are identified by random
/// stamps that change with the data, so a stale entry is never used.
#[derive(Debug)]
pub(crate) struct SegmentCache {
    /// For each shard, the list of segments that was read last.
    listings: Box<[Mutex<Option<Arc<LiveSegments>>>]>,
    /// The directories, by the stamps of their parts.
    directories: Cache<i64, Arc<BlockIndex>, DirectoryWeighter>,
    /// Another cache, which shrinks by the size of the directories, so that both share one memory budget.
    lender: Option<cache::Cache>,
}

impl SegmentCache {
    /// Keeps directories up to a number of bytes.
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            listings: (0..SHARDS).map(|_| Mutex::default()).collect(),
            // The first argument estimates the number of entries, as one for every 64 KiB. This low estimate gives the
            // cache few partitions, each large enough for many filters.
            directories: Cache::with_weighter(
                usize::try_from(bytes >> 16).unwrap_or(usize::MAX),
                bytes,
                DirectoryWeighter,
            ),
            lender: None,
        }
    }

    /// Takes the memory of the directories from another cache (STORE-F17).
    pub(super) fn borrowing_from(self, lender: cache::Cache) -> Self {
        Self {
            lender: Some(lender),
            ..self
        }
    }

    /// Returns a part's directory, from the cache or else from the file.
    pub(super) fn directory(&self, sql: &Connection, part: &Part) -> Result<Arc<BlockIndex>, Error> {
        if let Some(directory) = self.directories.get(&part.stamp) {
            return Ok(directory);
        }

        let size = FilterSize::choose(part, self.directories.weight(), self.directories.capacity());
        let mut directory = BlockIndex::read(sql, part, size != FilterSize::None)?;
        if size == FilterSize::Half {
            directory.filter.fold();
        }

        let directory = Arc::new(directory);
        self.directories.insert(part.stamp, Arc::clone(&directory));
        if let Some(lender) = &self.lender {
            lender.reserve(self.directories.weight());
        }
        Ok(directory)
    }

    /// Frees the memory of a part that was deleted.
    pub(super) fn forget(&self, part: &Part) {
        self.directories.remove(&part.stamp);
    }
}

/// A reader of the segments in one snapshot, which is the state of the file that the transaction on `sql` sees.
pub(crate) struct Segments<'c> {
    pub(crate) sql: &'c Connection,
    cache: &'c SegmentCache,
    /// The state of the shards in this snapshot, including their stamps.
    pub(crate) shards: Shards,
}

impl<'c> Segments<'c> {
    pub(crate) fn read(sql: &'c Connection, cache: &'c SegmentCache) -> Result<Self, Error> {
        Ok(Self {
            sql,
            cache,
            shards: Shards::read(sql)?,
        })
    }

    /// Iterates over the rows of `first.tag` in descending order, starting at `first`.
    pub(crate) fn of_tag(&self, first: Row) -> Result<MergeIterator<'c>, Error> {
        self.cursor(first, first.tag, i64::MIN)
    }

    /// Iterates in descending order from `first` through the rows of `last_tag`, which must be in the same shard. It
    /// skips the segments whose rows are all older than the time `since`.
    pub(crate) fn cursor(&self, first: Row, last_tag: i64, since: i64) -> Result<MergeIterator<'c>, Error> {
        let listing = self.of_shard(shard_of(first.tag))?;
        let segments = listing.segments.iter().take_while(|(newest, _)| *newest >= since);
        MergeIterator::new(
            self.sql,
            self.cache,
            segments.map(|(newest, parts)| (*newest, parts)),
            self.shards.has_unpacked,
            first,
            last_tag,
        )
    }

    /// Returns a `Key` that no row of the tag exceeds, without reading a block. It has the latest time of the shard's
    /// segments.
    pub(crate) fn bound(&self, tag: i64) -> Result<Key, Error> {
        // The times of the segments say nothing about unpacked rows, so the bound is the highest possible `Key`.
        if self.shards.has_unpacked {
            return Ok(Key::TOP);
        }
        let listing = self.of_shard(shard_of(tag))?;
        let time = listing.segments.first().map_or(i64::MIN, |(newest, _)| *newest);
        Ok(Key { time, ..Key::TOP })
    }

    /// Returns a shard's live segments, from the cache if its stamp matches the snapshot's.
    fn of_shard(&self, shard: usize) -> Result<Arc<LiveSegments>, Error> {
        let stamp = self.shards.stamps[shard];
        let known = || {
            self.cache.listings[shard]
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if let Some(listing) = known().as_ref().filter(|listing| listing.stamp == stamp) {
            return Ok(Arc::clone(listing));
        }

        let mut statement = self
            .sql
            .prepare_cached("SELECT run, newest FROM esker_tag_runs WHERE slice = ?1 AND state = 'live'")?;
        let mut rows = statement.query([shard])?;
        let mut segments = Vec::new();
        while let Some(row) = rows.next()? {
            segments.push((row.get(1)?, part::list(self.sql, row.get(0)?)?.into()));
        }
        segments.sort_by_key(|(newest, _)| Reverse(*newest));

        let listing = Arc::new(LiveSegments { stamp, segments });
        *known() = Some(Arc::clone(&listing));
        Ok(listing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tag_index::part::FencePointer;

    #[test]
    fn store_f17_the_filters_of_large_runs_shrink_first() {
        use FilterSize::{Half, None, Whole};
        let sizes = |tag, segment_blocks| {
            let part = Part {
                blocks: 0..1,
                stamp: 0,
                last: FencePointer::of(&Row::first_of(tag)),
                segment_blocks,
            };
            [7, 8, 23, 24, 27, 28].map(|used_mib| FilterSize::choose(&part, used_mib << 20, 32 << 20))
        };
        assert_eq!(sizes(0, 256), [Whole; 6]);
        assert_eq!(sizes(0, 257), [Whole, Half, Half, None, None, None]);
        assert_eq!(sizes(i64::MIN, 257), [Whole, Half, Half, Half, Half, None]);
    }
}
