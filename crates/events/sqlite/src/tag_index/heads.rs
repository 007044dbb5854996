//! Caches the newest rows that the tag index has in the file for a tag or author, as far as queries have read them
//! (STORE-F17).
//!
//! A scan reads downwards, so "below" means older.
//!
//! The cache has two types of entries, each under an `i64` *cache key*:
//!
//! - A *head* has the newest rows of one tag and kind, without gaps, down to a `Key` called its *floor*.
//! - An *overview* tells which kinds a tag has, and the newest row of each.
//!
//! Each entry carries the *stamp* of its [shard](Shards), a random number that changes whenever the shard's rows in the
//! file do. So it is valid for every snapshot with that stamp, even if other processes write.
//!
//! Each half of the index has its own heads.

use esker_events_api::{audience::Half, cache::Cache};

use crate::{
    keys::Key,
    queries::index_scan::Range,
    tag_index::{
        rows::{Mark, UNMARKED},
        shards::Shards,
    },
};

/// A head with this many keys grows no further.
pub(crate) const LONG_HEAD: usize = 512;
/// The fewest keys that a scan asks a head for at a time.
const FEWEST_COPIED: usize = 8;
/// The most keys that a scan copies from a head at a time.
const MOST_COPIED: usize = 64;

/// Consecutive keys of a scan.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyPage {
    /// The keys with their marks, newest first.
    pub(crate) keys: Vec<(Key, Mark)>,
    /// All further keys are below this one.
    pub(crate) floor: Key,
}

/// A row in the overview of a tag. An overview has all rows of the tag's rare kinds, and for each other kind
/// the newest row in each half of the index. The rows of a head are stored in this form too.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CachedRow {
    pub(crate) key: Key,
    pub(crate) mark: Mark,
    pub(crate) kind: u16,
    /// True if the further rows of its kind are left out.
    pub(crate) has_more: bool,
}

/// A row in the cache: the time, `id_order` and `seq` of its key, and a word with the mark, the kind and
/// `has_more`.
type PackedRow = [[u8; 8]; 4];

impl CachedRow {
    /// Returns `true` if the row is in the public half, which is above that of rooms.
    pub(crate) fn is_public(&self) -> bool {
        self.key > top_of_rooms()
    }

    /// Returns `true` if the row is public while `range` covers only the half of rooms, so that the row lies above
    /// it.
    pub(crate) fn is_in_higher_half(&self, range: Range) -> bool {
        range.below <= top_of_rooms() && self.is_public()
    }

    fn pack(self) -> PackedRow {
        let Key { time, id_order, seq } = self.key;
        let [m0, m1] = self.mark.to_ne_bytes();
        let [k0, k1] = self.kind.to_ne_bytes();
        let rest = [m0, m1, k0, k1, self.has_more.into(), 0, 0, 0];
        [
            time.to_ne_bytes(),
            id_order.to_ne_bytes(),
            seq.to_ne_bytes(),
            rest,
        ]
    }

    fn unpack(&[key @ .., [m0, m1, k0, k1, has_more, ..]]: &PackedRow) -> Self {
        let [time, id_order, seq] = key.map(i64::from_ne_bytes);
        Self {
            key: Key { time, id_order, seq },
            mark: Mark::from_ne_bytes([m0, m1]),
            kind: u16::from_ne_bytes([k0, k1]),
            has_more: has_more != 0,
        }
    }
}

/// The cache of overviews and heads. Each value is a `label`, followed by packed rows. The last row of a head only
/// holds its floor.
#[derive(Debug)]
pub(crate) struct Heads(Cache);

impl Heads {
    /// Uses only the negative cache keys of `cache`, which it shares with the cached events.
    pub(crate) fn new(cache: Cache) -> Self {
        Self(cache)
    }

    /// Returns about `wanted` keys below `below`, if a cached head is valid for `shards` and reaches that
    /// far. For example, a head with the keys 9, 7, 5 and the floor 4 serves `below` = 9 with the keys 7, 5 and the
    /// floor 4. It has nothing for `below` = 4.
    pub(crate) fn page(
        &self,
        shards: &Shards,
        (tag, kind): (i64, u16),
        below: Key,
        wanted: usize,
    ) -> Option<KeyPage> {
        let count = wanted.clamp(FEWEST_COPIED, MOST_COPIED);
        let is_passed = |row: &PackedRow| CachedRow::unpack(row).key >= below;
        self.0.read(head_key(tag, kind, below), |value| {
            let (rows, floor) = head(value, shards, tag).filter(|(_, floor)| *floor < below)?;
            // Skip the rows that the scan has already passed. Most scans begin at the first row, so test that one
            // first: each step of a binary search would miss the processor's cache.
            let rows = match rows.first() {
                Some(first) if is_passed(first) => &rows[rows.partition_point(is_passed)..],
                _ => rows,
            };

            let copied = rows.iter().take(count).map(CachedRow::unpack);
            let keys: Vec<_> = copied.map(|row| (row.key, row.mark)).collect();
            // If rows are left over, the page ends at its own last key instead of the head's floor.
            let floor = if rows.len() > count {
                keys[count - 1].0
            } else {
                floor
            };
            Some(KeyPage { keys, floor })
        })
    }

    /// Appends a page, which was read below the key `below`, to its head. Returns `false` if that would leave a gap
    /// (there is no valid head whose floor is `below`), or if the head already has `LONG_HEAD` keys.
    pub(crate) fn extend(
        &self,
        shards: &Shards,
        (tag, kind): (i64, u16),
        below: Key,
        page: &KeyPage,
    ) -> bool {
        // A page from the top of a half begins a new head.
        let known = if below == Key::TOP || below == top_of_rooms() {
            Some(Vec::new())
        } else {
            self.0.read(head_key(tag, kind, below), |value| {
                let (rows, floor) = head(value, shards, tag)?;
                (floor == below && rows.len() < LONG_HEAD).then(|| rows.to_vec())
            })
        };
        let Some(mut rows) = known else { return false };

        // The page's floor becomes the head's floor, which is stored as a last row.
        for (key, mark) in page.keys.iter().copied().chain([(page.floor, UNMARKED)]) {
            let row = CachedRow {
                key,
                mark,
                kind,
                has_more: false,
            };
            rows.push(row.pack());
        }
        self.keep(head_key(tag, kind, below), shards, tag, &rows);
        true
    }

    /// The overview in a snapshot with these shards, if it is known.
    pub(crate) fn overview(&self, shards: &Shards, tag: i64) -> Option<Vec<CachedRow>> {
        self.0.read(overview_key(tag), |value| {
            Some(rows(value, shards, tag)?.iter().map(CachedRow::unpack).collect())
        })
    }

    /// Returns a key above which the tag has no row of these kinds within `range`, or `None` if its overview is not
    /// cached. `kinds` is sorted, and `None` means all kinds.
    pub(crate) fn bound(
        &self,
        shards: &Shards,
        tag: i64,
        kinds: Option<&[u16]>,
        range: Range,
    ) -> Option<Key> {
        let is_asked = |kind: u16| kinds.is_none_or(|kinds| kinds.binary_search(&kind).is_ok());
        self.0.read(overview_key(tag), |value| {
            // Find the time of the newest matching row. Without one, the bound is below all rows.
            let mut time = i64::MIN;
            for row in rows(value, shards, tag)?.iter().map(CachedRow::unpack) {
                if row.key.time > time && is_asked(row.kind) && !row.is_in_higher_half(range) {
                    time = row.key.time;
                }
            }
            // The greatest key of that time, capped at the top of the range.
            Some(range.below.min(Key { time, ..Key::TOP }))
        })
    }

    /// Keeps an overview that was read from a snapshot with these shards.
    pub(crate) fn keep_overview(&self, shards: &Shards, tag: i64, overview: &[CachedRow]) {
        let rows: Vec<_> = overview.iter().copied().map(CachedRow::pack).collect();
        self.keep(overview_key(tag), shards, tag, &rows);
    }

    /// Offers an entry to the cache under the cache key `key`. A full cache may decline it.
    fn keep(&self, key: i64, shards: &Shards, tag: i64, rows: &[PackedRow]) {
        let rows = rows.as_flattened().as_flattened();
        self.0.offer(key, &[label(shards, tag).as_flattened(), rows]);
    }
}

/// The key between the two halves of the index.
pub(crate) fn top_of_rooms() -> Key {
    Range::ALL.within(Half::Rooms).below
}

/// The cache key of an overview. The sign bit keeps it apart from the keys of cached events.
fn overview_key(tag: i64) -> i64 {
    tag | i64::MIN
}

/// The cache key of a head. It differs between kinds, between halves, and from the cache key of the overview. `below`
/// only selects the half.
fn head_key(tag: i64, kind: u16, below: Key) -> i64 {
    let of_rooms = i64::from(Half::of(below.time) == Half::Rooms);
    // The kind and the half flip separate bits. The `+ 1` keeps kind 0 apart from the overview. Keys of different
    // tags may collide, which `label` detects.
    overview_key(tag) ^ ((i64::from(kind) + 1) << 16) ^ (of_rooms << 40)
}

/// Returns the first 16 bytes of a cached value: the tag and its shard's stamp. A value with another label belongs to
/// another tag with the same cache key, or to another state of the shard.
fn label(shards: &Shards, tag: i64) -> [[u8; 8]; 2] {
    [tag, shards.stamp_of(tag)].map(i64::to_ne_bytes)
}

/// The rows of a value in the cache, if its label matches this tag and snapshot.
fn rows<'v>(value: &'v [u8], shards: &Shards, tag: i64) -> Option<&'v [PackedRow]> {
    // Split the bytes into words of eight, strip the label, and group the remaining words into rows of four.
    Some(
        value
            .as_chunks()
            .0
            .strip_prefix(&label(shards, tag))?
            .as_chunks()
            .0,
    )
}

/// Splits a cached head into its rows and its floor, if it is valid for this tag and snapshot.
fn head<'v>(value: &'v [u8], shards: &Shards, tag: i64) -> Option<(&'v [PackedRow], Key)> {
    let (floor, rows) = rows(value, shards, tag)?.split_last()?;
    Some((rows, CachedRow::unpack(floor).key))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const PATH: (i64, u16) = (5, 0);

    fn key(time: i64) -> Key {
        Key {
            time,
            id_order: -2,
            seq: 3,
        }
    }

    fn page(times: Range<i64>) -> KeyPage {
        KeyPage {
            floor: key(times.start),
            keys: times.rev().map(|time| (key(time), 258)).collect(),
        }
    }

    /// A cache with a head for the times from 990 to 999.
    fn heads() -> (Shards, Heads) {
        let sql = crate::schema::in_memory();
        let (shards, heads) = (Shards::read(&sql).unwrap(), Heads::new(Cache::new(1 << 20)));
        assert!(heads.extend(&shards, PATH, Key::TOP, &page(990..1_000)));
        (shards, heads)
    }

    #[test]
    fn store_f17_a_head_grows_without_gaps_and_is_copied_in_pages() {
        let (shards, heads) = heads();
        let extended = [900..980, 400..990, 0..400]
            .map(|times| heads.extend(&shards, PATH, key(times.end), &page(times)));
        assert_eq!(extended, [false, true, false]);
        assert_eq!(
            heads.page(&shards, PATH, Key::TOP, usize::MAX),
            Some(page(936..1_000))
        );
        assert_eq!(
            heads.page(&shards, PATH, key(410), usize::MAX),
            Some(page(400..410))
        );
        assert_eq!(heads.page(&shards, PATH, key(400), usize::MAX), None);
    }

    #[test]
    fn store_f17_a_page_has_the_floor_of_its_head_only_if_no_row_is_left() {
        let copied = i64::try_from(MOST_COPIED).unwrap();
        for (rows, first, floor) in [(copied - 1, 0, -9), (copied, 0, -9), (copied + 1, 1, 1)] {
            let (shards, heads) = heads();
            let head = KeyPage {
                floor: key(-9),
                ..page(0..rows)
            };
            assert!(heads.extend(&shards, PATH, Key::TOP, &head));
            let expected = KeyPage {
                floor: key(floor),
                ..page(first..rows)
            };
            assert_eq!(
                heads.page(&shards, PATH, Key::TOP, usize::MAX),
                Some(expected),
                "{rows} rows"
            );
        }
    }

    #[test]
    fn store_f17_a_scan_copies_only_the_keys_that_it_wants() {
        let (shards, heads) = heads();
        for (below, wanted, times) in [(1_000, 0, 992..1_000), (1_000, 9, 991..1_000), (999, 8, 991..999)] {
            assert_eq!(heads.page(&shards, PATH, key(below), wanted), Some(page(times)));
        }
    }

    #[test]
    fn store_f17_an_overview_bounds_the_asked_kinds_in_each_half() {
        let (shards, heads) = heads();
        let in_room = |time| Half::Rooms.times(time, time).0;
        let bound = |kinds: Option<&[u16]>, half, until| {
            let range = super::Range {
                below: key(until),
                since: 0,
            };
            heads
                .bound(&shards, 5, kinds, range.within(half))
                .map(|key| key.time)
        };
        assert_eq!(bound(None, Half::Public, 99), None);
        let overview = [(7, 20), (7, in_room(40)), (1, 30)].map(|(kind, time)| CachedRow {
            key: key(time),
            mark: UNMARKED,
            kind,
            has_more: true,
        });
        heads.keep_overview(&shards, 5, &overview);
        assert_eq!(bound(None, Half::Public, 99), Some(30));
        assert_eq!(bound(None, Half::Public, 10), Some(10));
        assert_eq!(bound(Some(&[6, 7]), Half::Public, 99), Some(20));
        assert_eq!(bound(None, Half::Rooms, 99), Some(in_room(40)));
        assert_eq!(bound(Some(&[1]), Half::Rooms, 99), Some(i64::MIN));
    }

    #[test]
    fn store_f17_a_head_grows_until_it_is_long() {
        let long = i64::try_from(LONG_HEAD).unwrap();
        for (rows, grows) in [(long - 1, true), (long, false)] {
            let (shards, heads) = heads();
            assert!(heads.extend(&shards, PATH, Key::TOP, &page(0..rows)));
            assert_eq!(heads.extend(&shards, PATH, key(0), &page(-1..0)), grows);
        }
    }

    #[test]
    fn store_f17_tags_that_share_a_key_in_the_cache_do_not_share_rows() {
        let ((shards, heads), shared) = (heads(), head_key(PATH.0, PATH.1, Key::TOP));
        assert!(heads.overview(&shards, PATH.0).is_none());
        assert!(heads.overview(&shards, shared).is_none());
        assert_eq!(
            heads.page(&shards, (head_key(shared, 7, Key::TOP), 7), Key::TOP, usize::MAX),
            None
        );
    }
}
