//! Records when each path last got an event, and when each event was removed, so that outdated heads are not used.

use std::collections::{BinaryHeap, binary_heap::PeekMut};

use esker_events_api::{
    Accepted, Change,
    keys::{Key, Secret, id_order},
};

use super::{CacheMiss, Head, HeadRequest, Path, StoreVersion};

/// A fixed-size hash table with the offset of each value's last change. A collision only invalidates a head
/// needlessly.
pub(super) struct LastChanges(Box<[i64]>);

impl LastChanges {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the values are hashes, so any bits will do"
    )]
    fn bucket(&self, value: i64) -> usize {
        value.cast_unsigned() as usize % self.0.len()
    }

    fn note(&mut self, value: i64, offset: i64) {
        self.0[self.bucket(value)] = offset;
    }

    pub(super) fn last(&self, value: i64) -> i64 {
        self.0[self.bucket(value)]
    }
}

/// The changes of the log up to a version.
pub(super) struct Invalidations {
    /// The version up to which the log was followed.
    pub(super) to: StoreVersion,
    /// The offset of each path's last new event, in one table for each `HeadIndex`.
    added: [LastChanges; 4],
    /// The offset at which each event was removed, by its `id_order`.
    pub(super) removed: LastChanges,
}

impl Invalidations {
    /// Begins at a version. Earlier changes are unknown, so every bucket counts as changed at that version.
    pub(super) fn new(to: StoreVersion, buckets: usize) -> Self {
        let changes = || LastChanges(vec![to.offset; buckets].into());
        Self {
            to,
            added: std::array::from_fn(|_| changes()),
            removed: changes(),
        }
    }

    pub(super) fn note(&mut self, change: &Change, secret: Secret) {
        match change {
            Change::Removed(removal) => self.removed.note(id_order(removal.id), removal.offset),
            Change::Accepted(Accepted {
                offset: Some(offset),
                event,
            }) => {
                for path in Path::all_of(event, secret) {
                    self.added[path.index as usize].note(path.change_hash(), *offset);
                }
            }
            // An event without an offset is ephemeral, and is in no index.
            Change::Accepted(_) => {}
        }
    }

    /// Returns the offset of each path's last new event. The look-ups have their own loop so that their CPU
    /// cache misses overlap.
    pub(super) fn last_added(&self, request: &HeadRequest) -> Vec<i64> {
        let added = &self.added[request.index as usize];
        let mut offsets = Vec::with_capacity(request.values.len() * request.kinds.len());
        for &value in &request.values {
            offsets.extend(request.paths_of(value).map(|path| added.last(path.change_hash())));
        }
        offsets
    }

    /// Merges the heads, newest first and without duplicates. A head that yields a removed event is a miss.
    ///
    /// Each key that is looked at uses up one of `steps`.
    pub(super) fn newest(
        &self,
        heads: &[(Path, &Head)],
        request: &HeadRequest,
        steps: &mut usize,
    ) -> Result<Vec<Key>, CacheMiss> {
        // The heap has each head's next key, with the index of that head and the key's position in it.
        let entry = |number: usize, position: usize| {
            let key = heads[number].1.keys.get(position)?;
            (key.time >= request.since).then_some((*key, number, position))
        };
        let first = |number: usize| entry(number, heads[number].1.newer_than(request.from));
        let mut next: BinaryHeap<_> = (0..heads.len()).filter_map(first).collect();

        let mut keys = Vec::new();
        let mut outdated = Vec::new();
        while keys.len() < request.limit
            && let Some(mut newest) = next.peek_mut()
        {
            *steps = steps.checked_sub(1).ok_or(CacheMiss::Unsuited)?;
            let (key, number, position) = *newest;
            let (path, head) = &heads[number];
            let is_stored = self.removed.last(key.id_order) <= head.read_at.offset;
            if !is_stored {
                outdated.push(*path);
            } else if keys.last() != Some(&key) {
                keys.push(key);
            }

            if is_stored && let Some(older) = entry(number, position + 1) {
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
}
