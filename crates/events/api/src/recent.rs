//! The events that this process has used last, so that a query reads no text from the database that was there a moment ago.
//!
//! An event never changes, but it may be removed. An engine either finds its key in the database before it asks here, or
//! [forgets](Recent::forget) each removed event.

use bytes::Bytes;
use esker_nostr::{Canonical, EventFields, EventId};
use quick_cache::{Weighter, sync::Cache};

use crate::{
    Accepted, Change,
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

/// The bytes that an entry takes beside its JSON.
const ENTRY: u64 = 300;

#[derive(Clone)]
struct Size;

impl Weighter<i64, (Key, Stored)> for Size {
    fn weight(&self, _: &i64, (_, stored): &(Key, Stored)) -> u64 {
        ENTRY + stored.json.len() as u64
    }
}

/// Events by the first 64 bits of their ids. Of events that share these, one is kept.
pub struct Recent(Cache<i64, (Key, Stored), Size>);

impl Recent {
    /// Keeps events up to a number of bytes.
    pub fn new(bytes: u64) -> Self {
        let events = usize::try_from(bytes / 1024).unwrap_or(usize::MAX);
        Self(Cache::with_weighter(events, bytes, Size))
    }

    /// The event with this key.
    pub fn get(&self, key: Key) -> Option<Stored> {
        let (found, stored) = self.0.get(&key.id_order)?;
        (found == key).then_some(stored)
    }

    /// The key of the event with this id.
    pub fn key_of(&self, id: EventId) -> Option<Key> {
        let (key, stored) = self.0.get(&id_order(id))?;
        (Canonical::new(&stored.json).id() == id).then_some(key)
    }

    /// Keeps an event. Others may be dropped for it.
    pub fn keep(&self, key: Key, stored: Stored) {
        self.0.insert(key.id_order, (key, stored));
    }

    /// Keeps the events of changes, which subscribers are about to ask for.
    pub fn keep_accepted(&self, changes: &[Change]) {
        for change in changes {
            if let Change::Accepted(Accepted {
                offset: Some(seq),
                event,
            }) = change
            {
                let stored = Stored {
                    json: event.json().clone(),
                    expires: event.expiration(),
                };
                self.keep(Key::of(&**event, *seq), stored);
            }
        }
    }

    /// Drops an event.
    pub fn forget(&self, id: EventId) {
        self.0.remove(&id_order(id));
    }

    /// Drops all events.
    pub fn clear(&self) {
        self.0.clear();
    }
}
