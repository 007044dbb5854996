//! The event cache, which keeps the JSON of the events that this process has recently read or written.
//!
//! An event never changes, but it may be removed, and the cache does not notice that by itself. So an engine either
//! confirms in its database that an event exists before it asks the cache, or [forgets](Recent::forget) each removed
//! event.
//!
//! An event's key in the underlying [`Cache`] is its [`Key::id_order`] without the sign bit, and its entry is a
//! `Header` followed by its JSON.

use bytes::Bytes;
use esker_nostr::{Canonical, EventFields, EventId};

use crate::{
    Accepted, Change,
    cache::Cache,
    keys::{Key, id_order},
};

/// An event as it is stored.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The canonical JSON.
    pub json: Bytes,
    /// The time at which it expires, in unix seconds.
    pub expires: Option<i64>,
}

/// The numbers before an event's JSON: its time, its `seq`, whether it expires, and when.
type Header = [[u8; 8]; 4];

/// The cached events. If several events have the same cache key, only the one that was added last is kept.
pub struct Recent(Cache);

impl Recent {
    /// Creates a cache with a memory budget of `bytes`.
    pub fn new(bytes: u64) -> Self {
        Self(Cache::new(bytes))
    }

    /// The underlying cache. Events use only the non-negative cache keys. An engine may keep other values under the
    /// negative ones, so that both share one memory budget.
    pub fn cache(&self) -> Cache {
        self.0.clone()
    }

    /// Returns the event with this `Key`, if it is cached.
    pub fn get(&self, key: Key) -> Option<Stored> {
        self.read(key.id_order, |found, json, expires| {
            (found == key).then(|| Stored {
                json: Bytes::copy_from_slice(json),
                expires,
            })
        })
    }

    /// Returns the `Key` of the event with this id, if it is cached.
    pub fn key_of(&self, id: EventId) -> Option<Key> {
        self.read(id_order(id), |key, json, _| {
            (Canonical::new(json).id() == id).then_some(key)
        })
    }

    /// Decodes the entry for `id_order`, and calls `read` with its key, JSON and expiry time. The entry may belong to
    /// another event with a similar id, so `read` must compare it.
    fn read<T>(&self, id_order: i64, read: impl FnOnce(Key, &[u8], Option<i64>) -> Option<T>) -> Option<T> {
        self.0.read(cache_key(id_order), |value| {
            let header: &Header = value.as_chunks().0.first_chunk()?;
            let [time, seq, does_expire, expires] = header.map(i64::from_ne_bytes);
            read(
                Key { time, id_order, seq },
                &value[size_of::<Header>()..],
                (does_expire != 0).then_some(expires),
            )
        })
    }

    /// Adds an event, which may evict older ones. The event is not added if the cache cannot make space for it.
    pub fn keep(&self, key: Key, Stored { json, expires }: Stored) {
        self.keep_copy(key, &json, expires);
    }

    /// Like [`keep`](Self::keep), for borrowed JSON.
    pub fn keep_copy(&self, key: Key, json: &[u8], expires: Option<i64>) {
        self.0.keep(
            cache_key(key.id_order),
            &[header(key, expires).as_flattened(), json],
        );
    }

    /// Returns whether to [offer](Self::offer) an event that a scan has read together with its neighbours. A full cache
    /// wants such an event only at its second reading, so that one long scan does not evict everything else.
    pub fn wants_scanned(&self, key: Key) -> bool {
        self.0.wants_scanned(cache_key(key.id_order))
    }

    /// Like `keep`, for an event that is cheap to read again. A full cache may admit it only when it is offered again.
    pub fn offer(&self, key: Key, Stored { json, expires }: &Stored) {
        self.0.offer(
            cache_key(key.id_order),
            &[header(key, *expires).as_flattened(), json],
        );
    }

    /// Adds the events that these changes have stored, because subscribers are about to ask for them.
    pub fn keep_accepted(&self, changes: &[Change]) {
        for change in changes {
            if let Change::Accepted(Accepted {
                offset: Some(seq),
                event,
            }) = change
            {
                self.keep_copy(Key::of(&**event, *seq), event.stored(), event.expiration());
            }
        }
    }

    /// Drops an event.
    pub fn forget(&self, id: EventId) {
        self.0.forget(cache_key(id_order(id)));
    }

    /// Empties the cache.
    pub fn clear(&self) {
        self.0.clear();
    }
}

fn header(key: Key, expires: Option<i64>) -> Header {
    [key.time, key.seq, expires.is_some().into(), expires.unwrap_or(0)].map(i64::to_ne_bytes)
}

/// Clears the sign bit, because the negative keys are left to other values.
fn cache_key(id_order: i64) -> i64 {
    id_order & i64::MAX
}
