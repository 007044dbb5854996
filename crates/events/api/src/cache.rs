//! A cache of byte strings, packed into a ring of equally sized segments (STORE-F17).
//!
//! New values are appended to the newest segment. A full cache reuses the oldest one, and keeps in it only
//! the values that have been read (second-chance eviction).
//!
//! With an allocation for each value, the memory freed by small values (reactions) could not hold large ones
//! (articles), so the cache would outgrow its budget whenever the queries change. Readers copy what they need, so a
//! slow client holds no segment.
//!
//! The cache is split into *shards* by key. Each shard has its own ring, and a hash table from keys to locations in
//! it. A segment is a sequence of entries: a key, a length, and the value. Dropping a value only removes its
//! location, and its bytes stay until the segment is reused.

mod admission;

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::{
        Arc, PoisonError, RwLock, RwLockWriteGuard,
        atomic::{AtomicU8, AtomicUsize, Ordering::Relaxed},
    },
};

use quick_cache::DefaultHashBuilder;

use admission::AdmissionPolicy;

/// The bytes of the budget for each shard. Every shard has its own lock.
const SHARD_BYTES: usize = 4 << 20;
const MOST_SHARDS: usize = 256;
/// The size of a segment. A larger value is not kept.
const SEGMENT_BYTES: usize = 256 << 10;
/// `reserve` shrinks the shards at once only when a shard's part grows past a multiple of this many bytes.
const SHRINK_STEP: usize = SEGMENT_BYTES / 8;
/// Each read lets a value survive one reuse of its segment, up to this many. So one scan does not evict the
/// popular values.
const MOST_USES: u8 = 3;
/// The bytes of the budget for each offered key that the admission policy remembers.
const BYTES_PER_OFFER: usize = 1 << 10;
/// The bytes before a value: its key and its length.
const ENTRY_HEADER_BYTES: usize = 8 + size_of::<usize>();

/// A cache of byte strings. The last bits of its keys must be random. Clones share the cache.
#[derive(Clone)]
pub struct Cache {
    shards: Arc<[RwLock<Shard>]>,
    /// The bytes of each shard's budget that are reserved for memory outside the cache.
    reserved: Arc<AtomicUsize>,
}

impl Cache {
    /// Creates a cache with a budget in bytes. It allocates memory as it fills.
    pub fn new(bytes: u64) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let shards = (bytes / SHARD_BYTES).clamp(1, MOST_SHARDS);
        let reserved = Arc::default();
        let shard = |_| RwLock::new(Shard::new(bytes / shards, Arc::clone(&reserved)));
        Self {
            shards: (0..shards).map(shard).collect(),
            reserved,
        }
    }

    /// Reads a value. Writers wait meanwhile.
    pub fn read<T>(&self, key: i64, read: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let shard = self.shard(key).read().unwrap_or_else(PoisonError::into_inner);
        read(shard.get(key)?)
    }

    /// Stores the concatenation of `parts`, and evicts other values if necessary. The value is not stored if it is too
    /// large, or if eviction frees too little space. Either way, the key's earlier value is dropped.
    pub fn keep(&self, key: i64, parts: &[&[u8]]) {
        lock(self.shard(key)).keep(key, parts);
    }

    /// Like [`keep`](Self::keep), for a value that a read did not find. The admission policy may decline it: a full
    /// cache with a good hit rate admits a new key only when it is offered a second time.
    pub fn offer(&self, key: i64, parts: &[&[u8]]) {
        let mut shard = lock(self.shard(key));
        if !shard.is_full() || shard.locations.contains_key(&key) || shard.admission.admits(key) {
            shard.keep(key, parts);
        }
    }

    /// Returns whether to offer a value that a scan has read. A full cache wants it only at its second
    /// reading, so the call also records the key.
    pub(crate) fn wants_scanned(&self, key: i64) -> bool {
        let mut shard = lock(self.shard(key));
        !shard.is_full() || shard.admission.was_offered(key)
    }

    /// Reserves this many bytes of the budget, but at most half, for memory outside the cache. The number replaces
    /// that of an earlier call.
    pub fn reserve(&self, bytes: u64) {
        let share = usize::try_from(bytes).unwrap_or(usize::MAX) / self.shards.len();
        let earlier = self.reserved.swap(share, Relaxed);
        // Small steps are left to the next new value, so that most calls take no lock.
        if share / SHRINK_STEP > earlier / SHRINK_STEP {
            self.shards.iter().for_each(|shard| lock(shard).shrink());
        }
    }

    /// Drops a value.
    pub fn forget(&self, key: i64) {
        lock(self.shard(key)).locations.remove(&key);
    }

    /// Drops all values.
    pub fn clear(&self) {
        self.shards.iter().for_each(|shard| lock(shard).locations.clear());
    }

    fn shard(&self, key: i64) -> &RwLock<Shard> {
        let [.., high, low] = key.to_be_bytes();
        &self.shards[usize::from(u16::from_be_bytes([high, low])) % self.shards.len()]
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Cache").finish_non_exhaustive()
    }
}

fn lock(shard: &RwLock<Shard>) -> RwLockWriteGuard<'_, Shard> {
    shard.write().unwrap_or_else(PoisonError::into_inner)
}

/// The position of a value in its shard, and the number of reuses of its segment that it will survive.
struct ValueLocation {
    /// The segment's number. `Shard::newest` minus this number is its index in `Shard::segments`.
    segment: u16,
    /// The offset of the entry's header in the segment.
    start: u32,
    uses: AtomicU8,
}

impl ValueLocation {
    fn new(segment: u16, start: usize, uses: u8) -> Self {
        let start = u32::try_from(start).expect("a segment is small");
        Self {
            segment,
            start,
            uses: uses.into(),
        }
    }
}

/// The values that leave the cache with the oldest segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Eviction {
    /// The segment is freed.
    All,
    /// The segment becomes the newest. Each value that has a use left spends one, moves to the segment's front, and
    /// gets the number that the segment is about to have.
    Unread,
}

/// A part of the cache with its own lock. The alignment keeps the fields out of the lock's cache line, to which
/// each reader writes.
#[repr(align(64))]
struct Shard {
    locations: HashMap<i64, ValueLocation, DefaultHashBuilder>,
    /// The newest segment is the first, and gets new values.
    segments: VecDeque<Vec<u8>>,
    /// The number of the newest segment. It wraps around.
    newest: u16,
    segment_bytes: usize,
    /// The limit for `bytes`: the shard's part of the budget, less the table of the admission policy.
    budget: usize,
    reserved: Arc<AtomicUsize>,
    /// Decides whether a full shard takes a missed value.
    admission: AdmissionPolicy,
}

impl Shard {
    fn new(bytes: usize, reserved: Arc<AtomicUsize>) -> Self {
        // Segment numbers have 16 bits, which limits the size of a shard.
        let bytes = bytes.min(SEGMENT_BYTES.saturating_mul(u16::MAX.into()));
        // The admission policy takes one byte for each key that it remembers.
        let offers = bytes.min(4 * SHARD_BYTES) / BYTES_PER_OFFER;
        Self {
            locations: HashMap::default(),
            segments: VecDeque::new(),
            newest: 0,
            // A small shard gets smaller segments, so that one eviction drops only about an eighth of it.
            segment_bytes: SEGMENT_BYTES.min(bytes / 8),
            budget: bytes - offers,
            reserved,
            admission: AdmissionPolicy::new(offers),
        }
    }

    fn get(&self, key: i64) -> Option<&[u8]> {
        let location = self.locations.get(&key)?;
        self.admission.hit();
        let uses = location.uses.load(Relaxed);
        if uses < MOST_USES {
            location.uses.store(uses + 1, Relaxed);
        }

        let segment = &self.segments[self.newest.wrapping_sub(location.segment).into()];
        let (_, value) = entry(&segment[location.start as usize..]);
        Some(value)
    }

    /// Appends a value to the newest segment, or begins one more segment for it. If the survivors in a reused segment
    /// leave too little space, the value is not kept, which bounds the work.
    fn keep(&mut self, key: i64, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let size = self.segment_bytes;
        let fits = |filled: usize| filled + ENTRY_HEADER_BYTES + length <= size;
        if fits(0) && !self.segments.front().is_some_and(|newest| fits(newest.len())) {
            self.begin_segment();
        }
        let Some(segment) = self.segments.front_mut().filter(|newest| fits(newest.len())) else {
            self.locations.remove(&key);
            return;
        };

        self.locations
            .insert(key, ValueLocation::new(self.newest, segment.len(), 0));
        segment.extend(key.to_ne_bytes());
        segment.extend(length.to_ne_bytes());
        for part in parts {
            segment.extend_from_slice(part);
        }

        // The hash table may have grown.
        self.shrink();
    }

    /// Frees the oldest segments with all their values, until the shard is within its budget.
    fn shrink(&mut self) {
        while self.bytes() > self.budget && self.take_oldest(Eviction::All).is_some() {}
    }

    /// The bytes that count against the budget: the reserved ones, the hash table, and the segments.
    fn bytes(&self) -> usize {
        // The table has a power of two of buckets, each with an entry and one control byte.
        let table = self.locations.capacity().next_power_of_two() * (size_of::<(i64, ValueLocation)>() + 1);
        self.reserved.load(Relaxed).min(self.budget / 2) + table + self.segments.len() * self.segment_bytes
    }

    /// Returns `true` if another segment would exceed the budget.
    fn is_full(&self) -> bool {
        self.bytes() + self.segment_bytes > self.budget
    }

    /// Starts a new newest segment. A full shard reuses its oldest segment for that.
    fn begin_segment(&mut self) {
        // Free the memory of a table that has become mostly empty, but leave it room to grow.
        self.locations.shrink_to(4 * self.locations.len());
        let oldest = if self.is_full() {
            self.take_oldest(Eviction::Unread)
        } else {
            None
        };
        self.segments
            .push_front(oldest.unwrap_or_else(|| Vec::with_capacity(self.segment_bytes)));
        self.newest = self.newest.wrapping_add(1);
    }

    /// Removes the oldest segment from the ring, and evicts its values.
    fn take_oldest(&mut self, eviction: Eviction) -> Option<Vec<u8>> {
        let mut segment = self.segments.pop_back()?;
        let mut start = 0;
        let mut kept_bytes = 0;
        while start < segment.len() {
            let (key, value) = entry(&segment[start..]);
            let end = start + ENTRY_HEADER_BYTES + value.len();
            // The value may have been forgotten or replaced, so it is live only if its key still points to this
            // entry. The removed segment had the index `segments.len()`.
            if let Some(location) = self.locations.get_mut(&key)
                && usize::from(self.newest.wrapping_sub(location.segment)) == self.segments.len()
                && location.start as usize == start
            {
                if eviction == Eviction::Unread
                    && let Some(uses) = location.uses.get_mut().checked_sub(1)
                {
                    *location = ValueLocation::new(self.newest.wrapping_add(1), kept_bytes, uses);
                    segment.copy_within(start..end, kept_bytes);
                    kept_bytes += end - start;
                } else {
                    self.locations.remove(&key);
                }
            }
            start = end;
        }

        segment.truncate(kept_bytes);
        Some(segment)
    }
}

/// The key and the value with which these bytes begin.
fn entry(bytes: &[u8]) -> (i64, &[u8]) {
    let (key, rest) = bytes.split_first_chunk().expect("an entry has a key");
    let (length, rest) = rest.split_first_chunk().expect("an entry has a length");
    (i64::from_ne_bytes(*key), &rest[..usize::from_ne_bytes(*length)])
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use esker_testing::random::Random;

    use super::*;

    const BYTES: u64 = 4 << 20;

    /// Reads values of one length as a query does, and counts those that were not there.
    fn misses(cache: &Cache, keys: Range<i64>, length: usize) -> usize {
        let value = vec![7; length];
        keys.filter(|key| cache.read(*key, |_| Some(())).is_none())
            .inspect(|key| cache.offer(*key, &[&value]))
            .count()
    }

    #[test]
    fn store_f17_a_full_cache_takes_new_values_at_their_first_reading() {
        let cache = Cache::new(3 * BYTES);
        misses(&cache, -60_000..0, 400);
        assert_eq!(misses(&cache, 0..9_000, 1_000), 9_000);
        assert_eq!(misses(&cache, 0..9_000, 1_000), 0);
    }

    #[test]
    fn store_f17_a_full_cache_is_selective_only_while_most_reads_hit() {
        let cache = Cache::new(BYTES);
        misses(&cache, -9_000..0, 1_000);
        let among_hits = |keys| misses(&cache, -300..0, 1_000) + misses(&cache, keys, 1_000);
        assert_eq!([(); 3].map(|()| among_hits(1..21)), [20, 20, 0]);
        cache.offer(20, &[b"new"]);
        assert_eq!(cache.read(20, |value| Some(value.len())), Some(3));
        assert_eq!(among_hits(100..1_100), 1_000);
        assert_eq!(among_hits(150..1_100), 0);
    }

    #[test]
    fn store_f17_a_full_cache_wants_a_scanned_value_at_its_second_reading() {
        let cache = Cache::new(BYTES);
        assert!(cache.wants_scanned(1));
        misses(&cache, -9_000..0, 1_000);
        assert_eq!([2, 2].map(|key| cache.wants_scanned(key)), [false, true]);
    }

    #[test]
    fn store_f17_a_cache_without_new_values_shrinks_too() {
        let cache = Cache::new(BYTES);
        misses(&cache, 0..9_000, 1_000);
        cache.reserve(BYTES / 2);
        assert_eq!(
            (0..9_000).filter_map(|key| cache.read(key, |_| Some(()))).count() / 1_000,
            1
        );
    }

    #[test]
    fn store_f17_the_cache_leaves_up_to_half_of_its_bytes_to_others() {
        let cache = Cache::new(BYTES);
        for (round, reserved, thousands) in [(0, 0, 3), (1, BYTES / 4, 2), (2, BYTES, 1), (3, 0, 3)] {
            let keys = round * 20_000..(round + 1) * 20_000;
            cache.reserve(reserved);
            misses(&cache, keys.clone(), 1_000);
            assert_eq!(
                keys.filter_map(|key| cache.read(key, |_| Some(()))).count() / 1_000,
                thousands
            );
        }
    }

    #[test]
    fn store_f17_popular_values_outlast_a_scan_but_not_forever() {
        let cache = Cache::new(BYTES);
        assert_eq!([(); 4].map(|()| misses(&cache, -500..0, 1_000)), [500, 0, 0, 0]);
        misses(&cache, 0..8_000, 1_000);
        assert_eq!(misses(&cache, -500..0, 1_000), 0);
        misses(&cache, 8_000..24_000, 1_000);
        assert_eq!(misses(&cache, -500..0, 1_000), 500);
    }

    #[test]
    fn store_f17_the_cache_stays_within_its_bytes_when_the_sizes_change() {
        for bytes in [0, 100, 50_000, BYTES] {
            let cache = Cache::new(bytes);
            for (round, length) in (0..).zip([350, 5_000, 16, 20_000, SEGMENT_BYTES, 350]) {
                misses(&cache, round * 40_000..(round + 1) * 40_000, length);
                let shard = lock(cache.shard(0));
                let locations = shard.locations.capacity() * size_of::<(i64, ValueLocation)>();
                let taken = locations + shard.segments.iter().map(Vec::capacity).sum::<usize>();
                assert!(
                    taken as u64 <= bytes,
                    "{taken} of {bytes}, with values of {length}"
                );
            }
        }
    }

    #[test]
    fn store_f17_the_cache_gives_only_the_last_value_of_a_key() {
        let mut random = Random::new(1);
        let cache = Cache::new(20_000);
        let mut kept = HashMap::new();
        let mut hits = 0;
        lock(cache.shard(0)).newest = u16::MAX - 50;
        for step in 0..30_000_u64 {
            let key = (random.bits() % 100).cast_signed();
            if let Some(value) = cache.read(key, |value| Some(value.to_vec())) {
                assert_eq!(kept.get(&key), Some(&value));
                hits += 1;
            }
            match random.bits() % 500 {
                0 => {
                    cache.clear();
                    kept.clear();
                }
                1..50 => {
                    cache.forget(key);
                    kept.remove(&key);
                }
                50..250 => {
                    let half = step.to_be_bytes().repeat(random.pick(&[0, 1, 9, 40, 100, 300]));
                    random.pick(&[Cache::keep, Cache::offer])(&cache, key, &[&half, &half]);
                    kept.insert(key, half.repeat(2));
                }
                _ => {}
            }
        }
        assert!(hits > 5_000, "{hits}");
    }
}
