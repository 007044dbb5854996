//! The rows of an event in the tag index.

use esker_events_api::indexes::IndexStates;
use esker_nostr::EventFields;

use crate::keys::{self, Key, Secret};

/// The keys of an event's tags, author and id, each once, in order, with the columns that its rows share.
#[derive(Debug, Clone)]
pub(crate) struct TagRows {
    pub(crate) kind: u16,
    pub(crate) key: Key,
    pub(crate) tags: Box<[i64]>,
}

impl TagRows {
    pub(crate) fn of(event: &impl EventFields, seq: i64, secret: Secret, indexes: &IndexStates) -> Self {
        let mut tags = indexes.keys(secret, event, seq);
        for key in [keys::author(event.pubkey()), keys::id(event.id())] {
            if let Err(place) = tags.binary_search(&key) {
                tags.insert(place, key);
            }
        }
        Self {
            kind: event.kind(),
            key: Key::of(event, seq),
            tags: tags.into(),
        }
    }
}
