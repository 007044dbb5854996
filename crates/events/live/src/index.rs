//! The filter index: finds the subscribers that an event could match without asking each (LIVE-01 to 05).
//!
//! Each indexed value has a `Bucket` of subscribers. The bucket records a subscriber as a `Member`, and the
//! subscriber records the bucket as an `Entry`. These two always hold each other's position, so removing a subscriber
//! needs no search.
//!
//! A subscriber is known inside the index by its *slot*, a small number that is reused.
//!
//! Each lookup has a number, and stamps what it visits with that number, so that it reports each subscriber once.

mod entry_counts;

use std::{
    collections::{HashMap, HashSet, hash_map},
    fmt,
    hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState},
};

use esker_nostr::{EventFields, Filter, TagCondition};

use self::entry_counts::EntryCounts;

/// An inverted index of filters, by the values that an event must have (LIVE-01). `S` is the caller's id of a
/// subscriber, which has a set of filters.
///
/// A filter is entered under its most selective dimension (LIVE-02): ids, else authors, else its first tag
/// (`#x`, which needs any of its values, before `&x`, which needs all), else kinds, else a bucket that every event
/// visits. A lookup finds a superset of the matches, and [`Filter::matches`] decides (LIVE-03).
///
/// An index has one owner and no lock, and a lookup allocates nothing. The cost of registering and
/// unregistering depends on the subscriber's own filters, not on the size of the index or its buckets
/// (LIVE-04), and unregistering removes everything (LIVE-05).
pub struct FilterIndex<S> {
    // Bucket keys are 64-bit hashes with a random key, so that no client can cause collisions on purpose. A
    // chance collision costs one candidate that does not match.
    hasher: RandomState,
    buckets: HashMap<u64, Bucket, BuildHasherDefault<IdentityHasher>>,
    // `subscribers` and `entries` are indexed by slot. A lookup reads only `subscribers`, so keeping them apart lets
    // more of them fit into the CPU's cache.
    subscribers: Vec<StampedSubscriber<S>>,
    entries: Vec<Vec<Entry>>,
    free_slots: Vec<u32>,
    slots: HashMap<S, u32>,
    counts: EntryCounts,
    lookup_number: u64,
    // The number of entries written or removed and of members visited.
    #[cfg(test)]
    touched: u64,
}

/// The subscribers under one value. Most buckets have one member, which is stored in the map itself.
enum Bucket {
    One(Member),
    Many(Box<SharedBucket>),
}

/// A bucket with several members. `stamp` is the number of the last lookup that visited it.
#[derive(Default)]
struct SharedBucket {
    stamp: u64,
    members: Vec<Member>,
}

/// The bucket's side of an entry. Its counterpart is `entries[slot][entry]`.
#[derive(Clone, Copy)]
struct Member {
    slot: u32,
    entry: u32,
}

/// A subscriber, and the number of the last lookup that reported it.
struct StampedSubscriber<S> {
    subscriber: S,
    stamp: u64,
}

/// The subscriber's side of an entry. `position` is its place in the bucket.
struct Entry {
    hash: u64,
    position: u32,
    dimension: Dimension,
}

/// The field of an event by which a filter is indexed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Dimension {
    Id,
    Author,
    Tag(char),
    Kind,
    /// One bucket for the filters without an indexable value. Every event visits it.
    Unindexed,
}

/// A value's hash, under which `FilterIndex::buckets` has its bucket, and its dimension.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct BucketKey {
    hash: u64,
    dimension: Dimension,
}

impl<S> fmt::Debug for FilterIndex<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FilterIndex").finish_non_exhaustive()
    }
}

impl<S: Copy + Eq + Hash> Default for FilterIndex<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Copy + Eq + Hash> FilterIndex<S> {
    /// An empty index.
    pub fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            buckets: HashMap::default(),
            subscribers: Vec::new(),
            entries: Vec::new(),
            free_slots: Vec::new(),
            slots: HashMap::new(),
            counts: EntryCounts::default(),
            lookup_number: 0,
            #[cfg(test)]
            touched: 0,
        }
    }

    /// Adds filters to a subscriber, as alternatives to its others. Filters that match nothing are skipped.
    pub fn register(&mut self, filters: &[Filter], subscriber: S) {
        let mut keys = Vec::new();
        for filter in filters {
            append_keys(&self.hasher, filter, &mut keys);
        }
        self.add_entries(keys, subscriber);
    }

    /// Makes a subscriber a candidate for every event, for conditions that no filter expresses.
    pub fn register_unindexed(&mut self, subscriber: S) {
        self.add_entries(vec![unindexed(&self.hasher)], subscriber);
    }

    /// Removes a subscriber. `false` if it was not registered.
    pub fn unregister(&mut self, subscriber: S) -> bool {
        let Some(slot) = self.slots.remove(&subscriber) else {
            return false;
        };

        while let Some(entry) = self.entries[slot as usize].pop() {
            self.remove_entry(&entry);
        }
        self.entries[slot as usize] = Vec::new();
        self.free_slots.push(slot);
        true
    }

    /// Calls `found` once for each subscriber that the event could match, in no order.
    pub fn for_each_candidate<E: EventFields>(&mut self, event: &E, mut found: impl FnMut(S)) {
        self.lookup_number += 1;
        let Self {
            hasher,
            buckets,
            subscribers,
            counts,
            lookup_number,
            ..
        } = self;
        #[cfg(test)]
        let touched = &mut self.touched;

        let mut visit = |key: BucketKey| {
            let members = match buckets.get_mut(&key.hash) {
                None => return,
                Some(Bucket::One(member)) => std::slice::from_ref(member),
                // An event may repeat a tag. Its subscribers are visited once.
                Some(Bucket::Many(many)) if many.stamp == *lookup_number => return,
                Some(Bucket::Many(many)) => {
                    many.stamp = *lookup_number;
                    &many.members
                }
            };
            for member in members {
                #[cfg(test)]
                {
                    *touched += 1;
                }
                let stamped = &mut subscribers[member.slot as usize];
                if stamped.stamp != *lookup_number {
                    stamped.stamp = *lookup_number;
                    found(stamped.subscriber);
                }
            }
        };

        if counts.any(Dimension::Id) {
            visit(key(hasher, Dimension::Id, event.id()));
        }
        if counts.any(Dimension::Author) {
            visit(key(hasher, Dimension::Author, event.pubkey()));
        }
        if counts.any_tag() {
            event.any_tag(&mut |name, value| {
                if counts.any(Dimension::Tag(name)) {
                    visit(key(hasher, Dimension::Tag(name), value));
                }
                // `any_tag` would stop at `true`, and every tag has to be visited.
                false
            });
        }
        if counts.any(Dimension::Kind) {
            visit(key(hasher, Dimension::Kind, event.kind()));
        }
        if counts.any(Dimension::Unindexed) {
            visit(unindexed(hasher));
        }
    }

    /// The subscribers that the event could match, each once, in no order.
    pub fn candidates<E: EventFields>(&mut self, event: &E) -> Vec<S> {
        let mut found = Vec::new();
        self.for_each_candidate(event, |subscriber| found.push(subscriber));
        found
    }

    /// Calls `visit` for each subscriber, in no order.
    pub fn for_each(&self, visit: impl FnMut(S)) {
        self.slots.keys().copied().for_each(visit);
    }

    /// The number of subscribers with an entry.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// `true` if no subscriber and no bucket is left.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.buckets.is_empty()
    }

    /// Adds a subscriber to the buckets with these keys, unless it is already in them.
    fn add_entries(&mut self, mut keys: Vec<BucketKey>, subscriber: S) {
        keys.sort_unstable();
        keys.dedup();
        let slot = match self.slots.get(&subscriber) {
            Some(&slot) => {
                let entries = &self.entries[slot as usize];
                let known: HashSet<_> = entries
                    .iter()
                    .map(|&Entry { hash, dimension, .. }| BucketKey { hash, dimension })
                    .collect();
                keys.retain(|key| !known.contains(key));
                slot
            }
            None if keys.is_empty() => return,
            None => self.take_slot(subscriber),
        };

        let entries = &mut self.entries[slot as usize];
        entries.reserve_exact(keys.len());
        for BucketKey { hash, dimension } in keys {
            let member = Member {
                slot,
                entry: to_u32(entries.len()),
            };
            let position = match self.buckets.entry(hash) {
                hash_map::Entry::Vacant(vacant) => {
                    vacant.insert(Bucket::One(member));
                    0
                }
                hash_map::Entry::Occupied(mut bucket) => bucket.get_mut().push(member),
            };
            entries.push(Entry {
                hash,
                position,
                dimension,
            });
            self.counts.change(dimension, 1);
            #[cfg(test)]
            {
                self.touched += 1;
            }
        }
    }

    /// Removes an entry from its bucket, and corrects the position of the member that takes its place.
    fn remove_entry(&mut self, entry: &Entry) {
        let hash_map::Entry::Occupied(mut bucket) = self.buckets.entry(entry.hash) else {
            unreachable!("each entry is a member of its bucket")
        };
        match bucket.get_mut() {
            Bucket::One(_) => {
                bucket.remove();
            }
            Bucket::Many(many) => {
                many.members.swap_remove(entry.position as usize);
                if let Some(moved) = many.members.get(entry.position as usize) {
                    self.entries[moved.slot as usize][moved.entry as usize].position = entry.position;
                }
                if let [last] = many.members[..] {
                    bucket.insert(Bucket::One(last));
                }
            }
        }

        self.counts.change(entry.dimension, -1);
        #[cfg(test)]
        {
            self.touched += 1;
        }
    }

    /// Gives a new subscriber a slot, and reuses a free one if possible.
    fn take_slot(&mut self, subscriber: S) -> u32 {
        // A reused slot can keep its old stamp, because every later lookup has a higher number.
        let slot = if let Some(slot) = self.free_slots.pop() {
            self.subscribers[slot as usize].subscriber = subscriber;
            slot
        } else {
            self.subscribers.push(StampedSubscriber { subscriber, stamp: 0 });
            self.entries.push(Vec::new());
            to_u32(self.subscribers.len() - 1)
        };
        self.slots.insert(subscriber, slot);
        slot
    }
}

impl Bucket {
    /// Adds a member and returns its position.
    fn push(&mut self, member: Member) -> u32 {
        match self {
            Self::One(first) => {
                *self = Self::Many(Box::new(SharedBucket {
                    stamp: 0,
                    members: vec![*first, member],
                }));
                1
            }
            Self::Many(many) => {
                many.members.push(member);
                to_u32(many.members.len() - 1)
            }
        }
    }
}

/// Appends the keys of a filter's buckets: one for each value of its most selective dimension (LIVE-02).
fn append_keys(hasher: &RandomState, filter: &Filter, keys: &mut Vec<BucketKey>) {
    if filter.matches_nothing() {
        return;
    }

    // Only tags with a one-letter name are indexed. `LONG` stands for any other name.
    let is_letter = |tag: &&TagCondition| tag.name != TagCondition::LONG;
    if let Some(ids) = &filter.ids {
        keys.extend(ids.iter().map(|id| key(hasher, Dimension::Id, id)));
    } else if let Some(authors) = &filter.authors {
        keys.extend(
            authors
                .iter()
                .map(|author| key(hasher, Dimension::Author, author)),
        );
    } else if let Some(tag) = filter.tags.iter().find(is_letter) {
        keys.extend(
            tag.values
                .iter()
                .map(|value| key(hasher, Dimension::Tag(tag.name), &**value)),
        );
    } else if let Some(tag) = filter.tags_all.iter().find(is_letter) {
        // An event that matches has every value, so it is found under any one of them.
        keys.extend(
            tag.values
                .first()
                .map(|value| key(hasher, Dimension::Tag(tag.name), &**value)),
        );
    } else if let Some(kinds) = &filter.kinds {
        keys.extend(kinds.iter().map(|kind| key(hasher, Dimension::Kind, kind)));
    } else {
        keys.push(unindexed(hasher));
    }
}

fn key(hasher: &RandomState, dimension: Dimension, value: impl Hash) -> BucketKey {
    BucketKey {
        hash: hasher.hash_one((dimension, value)),
        dimension,
    }
}

fn unindexed(hasher: &RandomState) -> BucketKey {
    key(hasher, Dimension::Unindexed, ())
}

fn to_u32(n: usize) -> u32 {
    u32::try_from(n).expect("an index holds fewer than four thousand million entries")
}

/// A hasher that returns its key, because bucket keys are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("bucket keys are u64")
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

#[cfg(test)]
mod tests;
