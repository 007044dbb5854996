//! Records when each path last got an event, and when each event was removed, so that outdated heads are not used.

use esker_events_api::{
    Accepted, Change,
    keys::{Secret, id_order},
};

use super::{HeadRequest, Path, StoreVersion};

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
    pub(super) followed: StoreVersion,
    /// The offset of each path's last new event, in one table for each `HeadIndex`.
    added: [LastChanges; 4],
    /// The offset at which each event was removed, by its `id_order`.
    pub(super) removed: LastChanges,
}

impl Invalidations {
    /// Begins at a version. Earlier changes are unknown, so every bucket counts as changed at that version.
    pub(super) fn new(followed: StoreVersion, buckets: usize) -> Self {
        let changes = || LastChanges(vec![followed.offset; buckets].into());
        Self {
            followed,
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

    /// Returns the offset of each path's last new event, in the order of [`HeadRequest::paths`]. The look-ups have their
    /// own loop so that their CPU cache misses overlap.
    pub(super) fn last_added(&self, request: &HeadRequest) -> Vec<i64> {
        let added = &self.added[request.index as usize];
        let mut offsets = Vec::with_capacity(request.values.len() * request.kinds.len());
        for &value in &request.values {
            offsets.extend(request.paths_of(value).map(|path| added.last(path.change_hash())));
        }
        offsets
    }
}
