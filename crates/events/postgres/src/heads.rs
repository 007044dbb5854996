//! A cache of the newest index rows for each author, tag and id that queries have read (STORE-F17).
//!
//! A [`Path`] is the range of an index under one value and kind, and its [`Head`] is its first rows. A query
//! merges the heads of its paths in memory, and asks the server only for the current [`StoreVersion`].
//!
//! Writes do not update heads. Instead, the cache follows the change log, which has the writes of all relays,
//! and records when each path last changed. A head is used only if:
//!
//! - it was read in the current generation (see `StoreVersion`), and the log has been followed up to that read;
//! - its path has had no new event since;
//! - none of the events taken from it has been removed since.
//!
//! This file stores the heads and follows the log. `merge.rs` serves requests from them.

mod invalidations;
mod merge;

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use esker_events_api::{
    Change,
    keys::{self, Key, Secret, id_order},
};
use esker_nostr::{Event, EventFields as _, kind};
use quick_cache::{Weighter, sync::Cache};

use self::invalidations::Invalidations;
pub(crate) use self::merge::{CacheMiss, HeadRequest};
use crate::rows;

/// An index that has heads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum HeadIndex {
    Ids,
    Authors,
    Tags,
    /// The tags of replaceable events.
    Lists,
}

/// The rows of an index with one value, and with one kind or any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Path {
    pub(crate) index: HeadIndex,
    /// The [lookup key](keys) of an id, an author or a tag.
    pub(crate) value: i64,
    pub(crate) kind: Option<u16>,
}

impl Path {
    /// The paths that an event is on. An author or a tag has one path for the event's kind, and one for any kind.
    fn all_of(event: &Event, secret: Secret) -> impl Iterator<Item = Self> {
        let kind = event.kind();
        let tags = rows::tags(event, secret)
            .into_iter()
            // Tags with long names are indexed only on request, which may happen before a query asks for them.
            .chain(secret.long_tags(event, |_| true))
            .map(|tag| (HeadIndex::Tags, tag));
        let with_kinds = tags.chain([(HeadIndex::Authors, keys::author(event.pubkey()))]);
        let lists = kind::is_replaceable(kind)
            .then(|| secret.tags(event))
            .into_iter()
            .flatten();

        with_kinds
            .flat_map(move |(index, value)| [(index, value, Some(kind)), (index, value, None)])
            .chain(lists.map(|tag| (HeadIndex::Lists, tag, None)))
            .chain([(HeadIndex::Ids, id_order(event.id()), None)])
            .map(|(index, value, kind)| Self { index, value, kind })
    }

    /// Identifies the path in the hash tables of [`Invalidations`]. Adding 1 tells kind 0 from any kind.
    fn change_hash(self) -> i64 {
        self.value ^ self.kind.map_or(0, |kind| i64::from(kind) + 1)
    }
}

/// Identifies a committed state of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoreVersion {
    /// Changes whenever rows may have changed without an entry in the log: after a repair, a crash, a restart
    /// or a fail-over. It is derived from the table `event_era`.
    pub(crate) generation: i64,
    /// The newest offset.
    pub(crate) offset: i64,
}

impl StoreVersion {
    /// True if this state has all changes of the other.
    pub(crate) fn includes(self, other: Self) -> bool {
        self.generation == other.generation && self.offset >= other.offset
    }
}

/// A [`Key`] without its offset. Greater keys come first in results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortKey {
    pub(crate) time: i64,
    pub(crate) id_order: i64,
}

impl SortKey {
    pub(crate) const fn new(time: i64, id_order: i64) -> Self {
        Self { time, id_order }
    }

    /// The greatest sort key with this time.
    pub(crate) const fn top_of(time: i64) -> Self {
        Self::new(time, i64::MAX)
    }
}

/// The lowest sort key. As a head's `end`, it means that the path has no further rows.
pub(crate) const EXHAUSTED: SortKey = SortKey::new(i64::MIN, i64::MIN);

pub(crate) fn sort_key(key: Key) -> SortKey {
    SortKey::new(key.time, key.id_order)
}

/// The newest rows of a path.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    /// The kind of its path.
    pub(crate) kind: Option<u16>,
    pub(crate) read_at: StoreVersion,
    /// The keys, newest first.
    pub(crate) keys: Arc<[Key]>,
    /// The path may have further keys at or below this one. It is `EXHAUSTED` if `keys` has them all.
    pub(crate) end: SortKey,
}

/// The fixed overhead of one cache entry, in bytes.
const ENTRY_BYTES: u64 = 140;

/// A value with more heads than this loses them when it gets another, so that clients cannot grow an entry
/// without bound.
const MAX_KINDS: usize = 64;

/// The hash tables of [`Invalidations`]: one for each [`HeadIndex`], and one for removals.
const INVALIDATION_TABLES: u64 = 5;

/// Identifies a cache entry. An entry has all kinds of a value, so that a query for several needs only one look-up.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct EntryKey {
    index: HeadIndex,
    value: i64,
}

/// The heads of one value, sorted by kind.
type HeadsByKind = Arc<[Head]>;

#[derive(Clone)]
struct HeadWeighter;

impl Weighter<EntryKey, HeadsByKind> for HeadWeighter {
    fn weight(&self, _: &EntryKey, heads: &HeadsByKind) -> u64 {
        let with_keys = heads.iter().filter(|head| !head.keys.is_empty());
        let key_bytes: usize = with_keys
            // An `Arc` allocates two reference counts before the keys.
            .map(|head| 2 * size_of::<usize>() + size_of_val(&*head.keys))
            .sum();
        ENTRY_BYTES + (size_of_val(&**heads) + key_bytes) as u64
    }
}

/// The head cache of one open store.
pub(crate) struct HeadCache {
    /// The heads of each index and value. Outdated ones stay until they are replaced or evicted.
    entries: Cache<EntryKey, HeadsByKind, HeadWeighter>,
    /// What the change log has shown so far: for each path the offset of its last new event, and for
    /// each event that of its removal. `None` until a query needs heads, and after a gap in the changes.
    invalidations: RwLock<Option<Invalidations>>,
    /// The size of each hash table in `invalidations`.
    buckets: usize,
    secret: Secret,
}

impl HeadCache {
    /// Keeps heads up to a number of bytes. An eighth of them is for the [`Invalidations`].
    pub(crate) fn new(bytes: u64, secret: Secret) -> Self {
        let count = |items: u64| usize::try_from(items).unwrap_or(usize::MAX).max(1);
        let invalidation_bytes = bytes / 8;
        let estimated_entries = count(bytes / (2 * ENTRY_BYTES));
        Self {
            entries: Cache::with_weighter(estimated_entries, bytes - invalidation_bytes, HeadWeighter),
            invalidations: RwLock::default(),
            buckets: count(invalidation_bytes / INVALIDATION_TABLES / size_of::<i64>() as u64),
            secret,
        }
    }

    /// The version up to which the log was followed.
    pub(crate) fn followed(&self) -> Option<StoreVersion> {
        let invalidations = self.read_invalidations();
        invalidations.as_ref().map(|invalidations| invalidations.followed)
    }

    /// Follows the log from this version on. Older heads become invalid.
    pub(crate) fn begin_at(&self, version: StoreVersion) {
        let invalidations = Invalidations::new(version, self.buckets);
        *self.write_invalidations() = Some(invalidations);
    }

    /// Records the changes with offsets in `after + 1..=up_to`.
    pub(crate) fn follow(&self, after: i64, up_to: i64, changes: &[Change]) {
        let mut invalidations = self.write_invalidations();
        // After a gap in the changes, no head can be trusted.
        invalidations.take_if(|invalidations| invalidations.followed.offset < after);
        let Some(invalidations) = &mut *invalidations else {
            return;
        };

        let followed_to = invalidations.followed.offset;
        for change in changes
            .iter()
            .filter(|change| change.offset() > Some(followed_to))
        {
            invalidations.note(change, self.secret);
        }
        invalidations.followed.offset = followed_to.max(up_to);
    }

    /// Caches heads of one value, and keeps those of its other kinds.
    pub(crate) fn keep(&self, index: HeadIndex, value: i64, mut heads: Vec<Head>) {
        let key = EntryKey { index, value };
        let known = self.entries.peek(&key);
        if let Some(known) = known.filter(|known| known.len() <= MAX_KINDS) {
            heads.extend(known.iter().cloned());
        }

        // The sort is stable, so a new head wins over an old one of the same kind.
        heads.sort_by_key(|head| head.kind);
        heads.dedup_by_key(|head| head.kind);
        self.entries.insert(key, heads.into());
    }

    fn read_invalidations(&self) -> RwLockReadGuard<'_, Option<Invalidations>> {
        self.invalidations.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_invalidations(&self) -> RwLockWriteGuard<'_, Option<Invalidations>> {
        self.invalidations.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::{Reason, Removal};
    use esker_nostr::Keys;

    use esker_events_api::Accepted;

    use super::*;

    #[test]
    fn store_f17_merged_keys_hold_until_a_change_concerns_them() {
        let note = |seed, time| Arc::new(Keys::from_seed(seed).sign::<&str>(1, time, &[], ""));
        let own = note(1, 5);
        let read = StoreVersion {
            generation: 1,
            offset: 1,
        };
        let accepted = |event| {
            Change::Accepted(Accepted {
                offset: Some(2),
                event,
            })
        };
        let removed = |id| {
            Change::Removed(Removal {
                offset: 2,
                id,
                reason: Reason::Erased,
                event: None,
            })
        };
        let requests = [HeadRequest {
            index: HeadIndex::Authors,
            values: vec![keys::author(own.pubkey())],
            kinds: vec![Some(1)],
            from: SortKey::top_of(i64::MAX),
            since: 0,
            limit: 10,
            wants_every_event: false,
        }];
        for (change, holds) in [
            (accepted(note(2, 6)), true),
            (removed(note(2, 6).id()), true),
            (accepted(note(1, 6)), false),
            (removed(own.id()), false),
        ] {
            let heads = HeadCache::new(1 << 20, Secret::from([7; 16]));
            heads.begin_at(read);
            let keys = [Key::of(&*own, 1)].into();
            heads.keep(
                HeadIndex::Authors,
                requests[0].values[0],
                vec![Head {
                    kind: Some(1),
                    read_at: read,
                    keys,
                    end: EXHAUSTED,
                }],
            );
            let found = heads.merge(&requests).results;
            heads.follow(1, 2, &[change]);
            assert_eq!(
                heads.confirm(&requests, &found, read),
                holds.then_some(StoreVersion { offset: 2, ..read })
            );
            heads.begin_at(StoreVersion {
                generation: 2,
                ..read
            });
            assert_eq!(heads.confirm(&requests, &found, read), None);
        }
    }

    #[test]
    fn store_k05_heads_with_the_same_events_take_a_bounded_number_of_steps() {
        let heads = HeadCache::new(64 << 20, Secret::from([7; 16]));
        let read = StoreVersion {
            generation: 1,
            offset: 500,
        };
        heads.begin_at(read);
        let keys = (0..500).rev().map(|time| Key {
            time,
            id_order: 0,
            seq: time,
        });
        let head = Head {
            kind: Some(1),
            read_at: read,
            keys: keys.collect(),
            end: EXHAUSTED,
        };
        for value in 0..30 {
            heads.keep(HeadIndex::Tags, value, vec![head.clone()]);
        }
        let request = || HeadRequest {
            index: HeadIndex::Tags,
            values: (0..30).collect(),
            kinds: vec![Some(1)],
            from: SortKey::new(500, 0),
            since: 0,
            limit: 500,
            wants_every_event: false,
        };
        let merged = heads.merge(&[request(), request()]).results;
        assert!(matches!(&merged[..], [Ok(keys), Err(CacheMiss::Unsuited)] if keys[..] == head.keys[..]));
    }
}
