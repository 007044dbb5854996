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
//! Scans run from the newest key down. A request begins at `from`, and a head is complete only above its `end`. For
//! example, with times as keys, take a head with the keys 90, 80 and 70, and the end 60:
//!
//! - A request for 2 keys from 85 gets 80 and 70.
//! - A request for 3 keys from 85 needs rows that the head may lack. The miss is `Short`, with a `depth` of 4: the one
//!   key above `from`, and the 3 that are wanted.
//! - A request from 50 begins below the head's end. The miss is `Unsuited`.

mod invalidations;

use std::sync::{Arc, PoisonError, RwLock};

use esker_events_api::{
    Change,
    keys::{self, Key, Secret, id_order},
};
use esker_nostr::{Event, EventFields as _, kind};
use quick_cache::{Weighter, sync::Cache};

use self::invalidations::Invalidations;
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
    pub(crate) read_at: StoreVersion,
    /// The keys, newest first.
    pub(crate) keys: Arc<[Key]>,
    /// The path may have further keys at or below this one. It is `EXHAUSTED` if `keys` has them all.
    pub(crate) end: SortKey,
}

impl Head {
    /// The number of keys above `from`, which a request skips.
    fn newer_than(&self, from: SortKey) -> usize {
        self.keys.partition_point(|key| sort_key(*key) > from)
    }
}

/// A request for the newest keys of some values and kinds of one index.
pub(crate) struct HeadRequest {
    pub(crate) index: HeadIndex,
    pub(crate) values: Vec<i64>,
    /// The kinds in ascending order. `None` stands for any kind.
    pub(crate) kinds: Vec<Option<u16>>,
    /// The greatest sort key that is wanted.
    pub(crate) from: SortKey,
    /// The earliest time that is wanted.
    pub(crate) since: i64,
    /// The most keys to return. It is at least 1.
    pub(crate) limit: usize,
    /// True if each path has at most one event, and neither the limit nor `since` leaves one out.
    /// The code that loads missing heads then fetches the events' JSON together with them.
    pub(crate) wants_every_event: bool,
}

impl HeadRequest {
    pub(crate) fn paths_of(&self, value: i64) -> impl Iterator<Item = Path> {
        let index = self.index;
        self.kinds.iter().map(move |&kind| Path { index, value, kind })
    }

    pub(crate) fn paths(&self) -> Vec<Path> {
        self.values
            .iter()
            .flat_map(|value| self.paths_of(*value))
            .collect()
    }
}

/// Why the cache cannot serve a request.
#[derive(Debug)]
pub(crate) enum CacheMiss {
    /// These paths have no valid head.
    Unknown(Vec<Path>),
    /// The heads of these paths may end too early. Reading each again is enough, down to `end` or for `depth` keys,
    /// whichever comes first.
    Short {
        paths: Vec<Path>,
        depth: usize,
        end: SortKey,
    },
    /// The cache should not be used: the request begins below the end of a head, or exceeds `MAX_STEPS`.
    Unsuited,
}

/// The most keys that one merge looks at, because it cannot yield to other tasks. An event with many tags is in many
/// heads, so the requests' limits do not bound that number.
const MAX_STEPS: usize = 20_000;

/// The fixed overhead of one cache entry, in bytes.
const ENTRY_BYTES: u64 = 140;

/// A value with more heads than this loses them when it gets another, so that clients cannot grow an entry
/// without bound.
const MAX_KINDS: usize = 64;

/// The heads of one value, sorted by kind. A query for several kinds of an author finds them with one look-up.
type HeadsByKind = Arc<[(Option<u16>, Head)]>;

#[derive(Clone)]
struct HeadWeighter;

impl Weighter<(HeadIndex, i64), HeadsByKind> for HeadWeighter {
    fn weight(&self, _: &(HeadIndex, i64), heads: &HeadsByKind) -> u64 {
        let keys = heads.iter().filter(|(_, head)| !head.keys.is_empty());
        let keys: usize = keys
            // An `Arc` allocates two reference counts before the keys.
            .map(|(_, head)| 2 * size_of::<usize>() + size_of_val(&*head.keys))
            .sum();
        ENTRY_BYTES + (size_of_val(&**heads) + keys) as u64
    }
}

/// The head cache of one open store.
pub(crate) struct HeadCache {
    /// The heads of each index and value. Outdated ones stay until they are replaced or evicted.
    entries: Cache<(HeadIndex, i64), HeadsByKind, HeadWeighter>,
    /// What the change log has shown up to the version `to`: for each path the offset of its last new event, and for
    /// each event that of its removal. `None` until a query needs heads, and after a gap in the changes.
    invalidations: RwLock<Option<Invalidations>>,
    /// The size of each hash table in `invalidations`.
    buckets: usize,
    secret: Secret,
}

impl HeadCache {
    /// Keeps heads up to a number of bytes. An eighth of them is for the five hash tables of [`Invalidations`].
    pub(crate) fn new(bytes: u64, secret: Secret) -> Self {
        let count = |size: u64| usize::try_from(bytes / size).unwrap_or(usize::MAX).max(1);
        Self {
            // The first argument only estimates the number of entries.
            entries: Cache::with_weighter(count(2 * ENTRY_BYTES), bytes - bytes / 8, HeadWeighter),
            invalidations: RwLock::default(),
            buckets: count(8 * 5 * size_of::<i64>() as u64),
            secret,
        }
    }

    /// The version up to which the log was followed.
    pub(crate) fn followed(&self) -> Option<StoreVersion> {
        let log = self.invalidations.read().unwrap_or_else(PoisonError::into_inner);
        log.as_ref().map(|log| log.to)
    }

    /// Follows the log from this version on. Older heads become invalid.
    pub(crate) fn begin_at(&self, version: StoreVersion) {
        *self.invalidations.write().unwrap_or_else(PoisonError::into_inner) =
            Some(Invalidations::new(version, self.buckets));
    }

    /// Records the changes with offsets in `after + 1..=up_to`.
    pub(crate) fn follow(&self, after: i64, up_to: i64, changes: &[Change]) {
        let mut followed = self.invalidations.write().unwrap_or_else(PoisonError::into_inner);
        // After a gap in the changes, no head can be trusted.
        followed.take_if(|log| log.to.offset < after);
        let Some(log) = &mut *followed else { return };

        let followed_to = log.to.offset;
        for change in changes
            .iter()
            .filter(|change| change.offset() > Some(followed_to))
        {
            log.note(change, self.secret);
        }
        log.to.offset = followed_to.max(up_to);
    }

    /// Caches heads of one value, and keeps those of its other kinds.
    pub(crate) fn keep(&self, index: HeadIndex, value: i64, mut heads: Vec<(Option<u16>, Head)>) {
        let known = self.entries.peek(&(index, value));
        if let Some(known) = known.filter(|known| known.len() <= MAX_KINDS) {
            heads.extend(known.iter().cloned());
        }

        // The sort is stable, so a new head wins over an old one of the same kind.
        heads.sort_by_key(|(kind, _)| *kind);
        heads.dedup_by_key(|(kind, _)| *kind);
        self.entries.insert((index, value), heads.into());
    }

    /// Serves each request from the cache. All results are as of the returned version, which is `None` if the log is
    /// not being followed.
    pub(crate) fn merge(
        &self,
        requests: &[HeadRequest],
    ) -> (Option<StoreVersion>, Vec<Result<Vec<Key>, CacheMiss>>) {
        let log = self.invalidations.read().unwrap_or_else(PoisonError::into_inner);
        let mut steps_left = MAX_STEPS;
        let keys = |request: &HeadRequest| match &*log {
            Some(log) => self.serve(log, request, &mut steps_left),
            None => Err(CacheMiss::Unknown(request.paths())),
        };
        (
            log.as_ref().map(|log| log.to),
            requests.iter().map(keys).collect(),
        )
    }

    /// Checks that `found`, which `merge` returned at version `then`, is still the result of `requests`. If so, returns
    /// the cache's current version. This is cheaper than merging again.
    pub(crate) fn confirm(
        &self,
        requests: &[HeadRequest],
        found: &[Result<Vec<Key>, CacheMiss>],
        then: StoreVersion,
    ) -> Option<StoreVersion> {
        let log = self.invalidations.read().unwrap_or_else(PoisonError::into_inner);
        let log = log
            .as_ref()
            .filter(|log| log.to.includes(then) && found.iter().all(Result::is_ok))?;

        // The offsets of the last insert on each path, and of the last removal of each found event.
        let added = requests.iter().flat_map(|request| log.last_added(request));
        let removed = found
            .iter()
            .flatten()
            .flatten()
            .map(|key| log.removed.last(key.id_order));
        (added.chain(removed).max() <= Some(then.offset)).then_some(log.to)
    }

    /// Serves one request from the heads, if all of them are valid and long enough.
    fn serve(
        &self,
        log: &Invalidations,
        request: &HeadRequest,
        steps_left: &mut usize,
    ) -> Result<Vec<Key>, CacheMiss> {
        let entries = self.entries_of(request)?;
        let mut heads = valid_heads(log, request, &entries)?;
        let keys = log.newest(&heads, request, steps_left)?;

        // The result ends at its last key if it has reached the limit, and otherwise just below `since`.
        let before_since = request.since.checked_sub(1).map_or(EXHAUSTED, SortKey::top_of);
        let end = keys
            .get(request.limit - 1)
            .map_or(before_since, |key| sort_key(*key));

        // A head that stops before the result does may lack keys that belong in the result.
        heads.retain(|(_, head)| head.end > end);
        match heads.iter().map(|(_, head)| head.newer_than(request.from)).max() {
            None => Ok(keys),
            Some(newer) => Err(CacheMiss::Short {
                paths: heads.iter().map(|(path, _)| *path).collect(),
                depth: newer + request.limit,
                end,
            }),
        }
    }

    /// Looks up the heads of each of the request's values. Fails if the request begins below the end of one, because it
    /// is then too deep in its result for the cache.
    fn entries_of(&self, request: &HeadRequest) -> Result<Vec<(i64, HeadsByKind)>, CacheMiss> {
        let mut entries = Vec::with_capacity(request.values.len());
        for &value in &request.values {
            let heads = self.entries.get(&(request.index, value)).unwrap_or_default();
            let ends_above = |(kind, head): &(Option<u16>, Head)| {
                head.end > request.from && request.kinds.binary_search(kind).is_ok()
            };
            if heads.iter().any(ends_above) {
                return Err(CacheMiss::Unsuited);
            }
            entries.push((value, heads));
        }
        Ok(entries)
    }
}

/// Picks the head of each of the request's paths from `entries`, and leaves out the paths that are known to be empty.
/// Fails with the paths whose head is missing or outdated.
fn valid_heads<'e>(
    log: &Invalidations,
    request: &HeadRequest,
    entries: &'e [(i64, HeadsByKind)],
) -> Result<Vec<(Path, &'e Head)>, CacheMiss> {
    let mut heads = Vec::new();
    let mut unknown = Vec::new();
    let mut last_added = log.last_added(request).into_iter();
    for (value, by_kind) in entries {
        for (path, added_at) in request.paths_of(*value).zip(&mut last_added) {
            let head = by_kind
                .binary_search_by_key(&path.kind, |(kind, _)| *kind)
                .map(|position| &by_kind[position].1);
            match head
                .ok()
                .filter(|head| log.to.includes(head.read_at) && added_at <= head.read_at.offset)
            {
                Some(head) if head.keys.is_empty() && head.end == EXHAUSTED => {}
                Some(head) => heads.push((path, head)),
                None => unknown.push(path),
            }
        }
    }
    if unknown.is_empty() {
        Ok(heads)
    } else {
        Err(CacheMiss::Unknown(unknown))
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
                vec![(
                    Some(1),
                    Head {
                        read_at: read,
                        keys,
                        end: EXHAUSTED,
                    },
                )],
            );
            let (_, found) = heads.merge(&requests);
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
            read_at: read,
            keys: keys.collect(),
            end: EXHAUSTED,
        };
        for value in 0..30 {
            heads.keep(HeadIndex::Tags, value, vec![(Some(1), head.clone())]);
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
        let (_, merged) = heads.merge(&[request(), request()]);
        assert!(matches!(&merged[..], [Ok(keys), Err(CacheMiss::Unsuited)] if keys[..] == head.keys[..]));
    }
}
