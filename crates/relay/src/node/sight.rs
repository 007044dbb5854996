//! The events of rooms that a reader sees, on every path out of the store (RELAY-58).

use std::sync::Arc;

use bytes::Bytes;
use esker_events_api::{BoxFuture, Error, EventStore, Guard, Guarded};
use esker_live::Sink;
use esker_nostr::{Canonical, EventFields, Filter, PublicKey, SortedList, kind};

use super::Node;
use crate::{
    kinds::{ROOM_LISTS, ROOM_METADATA, ROOM_RECORD, without_records},
    rooms::{Flag, Rank, Room},
    settings::{Operator, has},
};

/// A reader of rooms. Its membership counts at the moment of each question.
#[derive(Clone)]
pub(crate) struct Sight {
    node: Arc<Node>,
    keys: SortedList<PublicKey>,
    /// The rooms that it reads like a member, whatever its keys.
    guest_of: SortedList<Box<str>>,
    /// The relay hosts rooms, so events of other rooms are for nobody.
    is_host: bool,
}

impl Node {
    /// True if the store may have events that not everybody sees.
    pub(crate) fn guards_rooms(&self) -> bool {
        self.rooms.has_records() || self.settings().rules.has_rooms
    }

    pub(crate) fn sight(self: &Arc<Self>, keys: SortedList<PublicKey>) -> Sight {
        Sight {
            is_host: self.settings().rules.has_rooms,
            node: Arc::clone(self),
            keys,
            guest_of: SortedList::default(),
        }
    }

    /// Returns a view of the store for a reader with these keys, or the store itself if there are no rooms.
    pub(crate) fn view(
        self: &Arc<Self>,
        keys: impl FnOnce() -> SortedList<PublicKey>,
    ) -> Arc<dyn EventStore> {
        let store = Arc::clone(&self.store);
        if self.guards_rooms() {
            Arc::new(Guarded::new(store, Arc::new(self.sight(keys()))))
        } else {
            store
        }
    }

    /// The store as another relay may see it, and the filter with which to synchronise it.
    pub(crate) fn public_view(self: &Arc<Self>, mut filter: Filter) -> (Arc<dyn EventStore>, Filter) {
        if self.guards_rooms() {
            // With a reader, a reconciliation reads the events once, instead of asking for the store's sums in each step.
            filter = without_records(filter);
        }
        (self.view(SortedList::default), filter)
    }
}

impl Sight {
    /// The same reader, to whom the operator has opened the rooms that a filter names.
    pub(crate) fn with_rooms_of(self, filter: &Filter) -> Self {
        Self {
            guest_of: named(filter, 'h').cloned().unwrap_or_default(),
            ..self
        }
    }

    fn is_needed(&self) -> bool {
        self.is_host || self.node.rooms.has_records()
    }

    fn has_rank(&self, id: &str, room: &Room, needed: Rank) -> bool {
        let is_guest = || self.guest_of.iter().any(|own| **own == *id);
        needed == Rank::Stranger
            || self.keys.iter().any(|key| room.rank(key) >= needed)
            || needed == Rank::Member && is_guest()
            || self
                .keys
                .iter()
                .any(|key| self.node.settings().is_admin(Operator::Key(*key)))
    }

    fn sees_in(&self, id: &str, event: Canonical<'_>) -> bool {
        self.node.rooms.ask(id, |room| match room {
            Some(room) => room
                .needs(&event, &self.keys)
                .is_some_and(|needed| self.has_rank(id, room, needed)),
            None => !self.is_host,
        })
    }

    /// True if a filter asks only for rooms that are closed to this reader. Without a key, a room that does not exist counts as
    /// closed, and with one a hidden room does not, so the answer never tells the two apart.
    pub(crate) fn is_shut_out(&self, filter: &Filter) -> bool {
        // A former member finds the events about their own key.
        let Some(ids) = rooms_of(filter).filter(|ids| !ids.is_empty() && named(filter, 'p').is_none()) else {
            return false;
        };
        let is_shut = |id: &str, room: Option<&Room>| match room.filter(|room| !room.about.is_deleted) {
            None => self.keys.is_empty() && self.is_host,
            Some(room) if room.is(Flag::Hidden) => {
                self.keys.is_empty() && self.is_host && room.is(Flag::Private)
            }
            Some(room) => room.is(Flag::Private) && !self.has_rank(id, room, Rank::Member),
        };
        self.is_needed()
            && ids
                .iter()
                .all(|id| self.node.rooms.ask(id, |room| is_shut(id, room)))
    }

    /// True if a filter names rooms or their lists, and a key may reveal more of them.
    pub(crate) fn may_gain_by_auth(&self, filter: &Filter) -> bool {
        let names_lists = filter
            .kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().any(|kind| ROOM_LISTS.contains(kind)));
        self.is_needed() && self.keys.is_empty() && (names_lists || rooms_of(filter).is_some())
    }

    /// Passes on the live events that the reader sees.
    pub(crate) fn before(self, sink: Arc<dyn Sink>) -> Arc<dyn Sink> {
        Arc::new(Before(self, sink))
    }
}

fn named(filter: &Filter, name: char) -> Option<&SortedList<Box<str>>> {
    filter
        .tags
        .iter()
        .find(|tag| tag.name == name)
        .map(|tag| &tag.values)
}

/// The ids of the rooms to whose events and private lists a filter is limited.
fn rooms_of(filter: &Filter) -> Option<&SortedList<Box<str>>> {
    match &filter.kinds {
        Some(kinds) if has(kinds, &kind::GROUP_MESSAGE) || has(kinds, &ROOM_METADATA) => None,
        Some(kinds) if kinds.iter().all(|kind| ROOM_LISTS.contains(kind)) => named(filter, 'd'),
        _ => named(filter, 'h'),
    }
}

impl Guard for Sight {
    fn catch_up(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.is_needed() {
                self.node.rooms.catch_up(&*self.node.store, offset).await?;
            }
            Ok(())
        })
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        if !self.is_needed() {
            return true;
        }
        match event.kind() {
            ROOM_RECORD => false,
            kind::GROUP_MESSAGE => true,
            kind if ROOM_LISTS.contains(&kind) && self.node.rooms.own_key.get() == Some(&event.pubkey()) => {
                self.sees_in(&event.identifier(), event)
            }
            kind if ROOM_LISTS.contains(&kind) && self.is_host => false,
            _ => !event.any_tag(&mut |name, id| name == 'h' && !self.sees_in(id, event)),
        }
    }
}

struct Before(Sight, Arc<dyn Sink>);

impl Sink for Before {
    fn deliver(&self, offset: Option<i64>, event: &Bytes) {
        if self.0.sees(Canonical::new(event)) {
            self.1.deliver(offset, event);
        }
    }

    fn in_force(&self, last: Option<i64>) {
        self.1.in_force(last);
    }
}
