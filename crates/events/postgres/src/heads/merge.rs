//! Serves a request from the cache: picks the valid head of each path, merges them, and checks that none ends too early.
//!
//! Scans run from the newest key down. A request begins at `from`, and a head is complete only above its `end`. For
//! example, with times as keys, take a head with the keys 90, 80 and 70, and the end 60:
//!
//! - A request for 2 keys from 85 gets 80 and 70.
//! - A request for 3 keys from 85 needs rows that the head may lack. The miss is `Short`, with a `depth` of 4: the one
//!   key above `from`, and the 3 that are wanted.
//! - A request from 50 begins below the head's end. The miss is `Unsuited`.

use std::collections::{BinaryHeap, binary_heap::PeekMut};

use esker_events_api::keys::Key;

use super::{
    EXHAUSTED, EntryKey, Head, HeadCache, HeadIndex, HeadsByKind, Path, SortKey, StoreVersion,
    invalidations::Invalidations, sort_key,
};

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

/// What the cache has for the requests of one query.
pub(crate) struct MergedHeads {
    /// The version for which all results hold. `None` if the log is not being followed.
    pub(crate) version: Option<StoreVersion>,
    /// One for each request.
    pub(crate) results: Vec<Result<Vec<Key>, CacheMiss>>,
}

/// A head whose path has had no new event since it was read.
struct ValidHead<'e> {
    path: Path,
    head: &'e Head,
}

/// The next key of one head in a merge. The newest key is the greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NextKey {
    key: Key,
    head_index: usize,
    /// The key's index in its head.
    position: usize,
}

impl Head {
    /// The number of keys above `from`, which a request skips.
    fn newer_than(&self, from: SortKey) -> usize {
        self.keys.partition_point(|key| sort_key(*key) > from)
    }
}

impl HeadCache {
    /// Serves each request from the cache.
    pub(crate) fn merge(&self, requests: &[HeadRequest]) -> MergedHeads {
        let invalidations = self.read_invalidations();
        let mut steps_left = MAX_STEPS;
        let keys = |request: &HeadRequest| match &*invalidations {
            Some(invalidations) => self.serve(invalidations, request, &mut steps_left),
            None => Err(CacheMiss::Unknown(request.paths())),
        };
        MergedHeads {
            version: invalidations.as_ref().map(|invalidations| invalidations.followed),
            results: requests.iter().map(keys).collect(),
        }
    }

    /// Checks that the `results` of an earlier `merge` of `requests` still hold. If so, returns the cache's current
    /// version. This is cheaper than merging again.
    pub(crate) fn confirm(
        &self,
        requests: &[HeadRequest],
        results: &[Result<Vec<Key>, CacheMiss>],
        merged_at: StoreVersion,
    ) -> Option<StoreVersion> {
        let guard = self.read_invalidations();
        let invalidations = guard.as_ref()?;
        if !invalidations.followed.includes(merged_at) || results.iter().any(Result::is_err) {
            return None;
        }

        let last_inserts = requests
            .iter()
            .flat_map(|request| invalidations.last_added(request));
        let keys = results.iter().flatten().flatten();
        let last_removals = keys.map(|key| invalidations.removed.last(key.id_order));
        let last_change = last_inserts.chain(last_removals).max();
        (last_change <= Some(merged_at.offset)).then_some(invalidations.followed)
    }

    /// Serves one request from the heads, if all of them are valid and long enough.
    fn serve(
        &self,
        invalidations: &Invalidations,
        request: &HeadRequest,
        steps_left: &mut usize,
    ) -> Result<Vec<Key>, CacheMiss> {
        let entries = self.entries_of(request)?;
        let mut heads = valid_heads(invalidations, request, &entries)?;
        let keys = newest_keys(invalidations, &heads, request, steps_left)?;

        // The result ends at its last key if it has reached the limit, and otherwise just below `since`.
        let before_since = request.since.checked_sub(1).map_or(EXHAUSTED, SortKey::top_of);
        let end = keys
            .get(request.limit - 1)
            .map_or(before_since, |key| sort_key(*key));

        // A head that stops before the result does may lack keys that belong in the result.
        heads.retain(|valid| valid.head.end > end);
        match heads
            .iter()
            .map(|short| short.head.newer_than(request.from))
            .max()
        {
            None => Ok(keys),
            Some(skipped) => Err(CacheMiss::Short {
                paths: heads.iter().map(|short| short.path).collect(),
                depth: skipped + request.limit,
                end,
            }),
        }
    }

    /// Looks up the entry of each of the request's values, in their order. Fails if the request begins below the end of
    /// a head, because it is then too deep in its result for the cache.
    fn entries_of(&self, request: &HeadRequest) -> Result<Vec<HeadsByKind>, CacheMiss> {
        let index = request.index;
        let mut entries = Vec::with_capacity(request.values.len());
        for &value in &request.values {
            let heads = self.entries.get(&EntryKey { index, value }).unwrap_or_default();
            let ends_above =
                |head: &Head| head.end > request.from && request.kinds.binary_search(&head.kind).is_ok();
            if heads.iter().any(ends_above) {
                return Err(CacheMiss::Unsuited);
            }
            entries.push(heads);
        }
        Ok(entries)
    }
}

/// Picks the head of each of the request's paths from `entries`, and leaves out the paths that are known to be empty.
/// Fails with the paths whose head is missing or outdated.
fn valid_heads<'e>(
    invalidations: &Invalidations,
    request: &HeadRequest,
    entries: &'e [HeadsByKind],
) -> Result<Vec<ValidHead<'e>>, CacheMiss> {
    let mut heads = Vec::new();
    let mut unknown = Vec::new();
    let mut last_added = invalidations.last_added(request).into_iter();
    for (&value, by_kind) in request.values.iter().zip(entries) {
        for (path, added_at) in request.paths_of(value).zip(&mut last_added) {
            let position = by_kind.binary_search_by_key(&path.kind, |head| head.kind);
            let cached = position.ok().map(|position| &by_kind[position]);
            let is_valid = |head: &&Head| {
                invalidations.followed.includes(head.read_at) && added_at <= head.read_at.offset
            };
            match cached.filter(is_valid) {
                Some(head) if head.keys.is_empty() && head.end == EXHAUSTED => {}
                Some(head) => heads.push(ValidHead { path, head }),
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

/// Merges the heads, newest first and without duplicates. A head that yields a removed event is a miss.
///
/// Each key that is looked at uses up a step.
fn newest_keys(
    invalidations: &Invalidations,
    heads: &[ValidHead<'_>],
    request: &HeadRequest,
    steps_left: &mut usize,
) -> Result<Vec<Key>, CacheMiss> {
    let key_at = |head_index: usize, position: usize| {
        let key = *heads[head_index].head.keys.get(position)?;
        (key.time >= request.since).then_some(NextKey {
            key,
            head_index,
            position,
        })
    };
    let first_key = |index: usize| key_at(index, heads[index].head.newer_than(request.from));
    let mut next_keys: BinaryHeap<_> = (0..heads.len()).filter_map(first_key).collect();

    let mut keys = Vec::new();
    let mut outdated = Vec::new();
    while keys.len() < request.limit
        && let Some(mut newest) = next_keys.peek_mut()
    {
        *steps_left = steps_left.checked_sub(1).ok_or(CacheMiss::Unsuited)?;
        let NextKey {
            key,
            head_index,
            position,
        } = *newest;
        let ValidHead { path, head } = &heads[head_index];
        let is_stored = invalidations.removed.last(key.id_order) <= head.read_at.offset;
        if !is_stored {
            outdated.push(*path);
        } else if keys.last() != Some(&key) {
            keys.push(key);
        }

        if is_stored && let Some(older) = key_at(head_index, position + 1) {
            *newest = older;
        } else {
            PeekMut::pop(newest);
        }
    }

    if outdated.is_empty() {
        Ok(keys)
    } else {
        Err(CacheMiss::Unknown(outdated))
    }
}
