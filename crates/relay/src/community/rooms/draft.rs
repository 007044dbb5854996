//! The changes of rooms within one write turn, and the events that the relay signs for them (RELAY-57).
//!
//! A draft copies each room that it changes. The node's own state changes only when the records of those
//! changes have been committed, so a draft whose turn rolls back leaves nothing behind.
//!
//! A *room* is what NIP-29 calls a group. A *turn* (write turn) is a transaction during which all other writers
//! wait. Dropping it rolls it back. A *record* is a numbered event in which the relay signs a change of its rooms,
//! as a list of edits. A *list* is a replaceable event in which the relay describes a room to clients, such as its
//! metadata or members. A *notice* is an event that announces that a key was added to a room (kind 9000) or removed
//! (kind 9001).
//!
//! A caller begins a draft, calls `edit` and stores the record that it returns, and then calls `finish` before it
//! commits. A room is *damaged*, and closed to everybody, if a stored change of it may be lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use esker_events_turn::{Turn, TurnError};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys, PublicKey};

use super::{Edit, Edits, Flag, Rank, Room, Rooms, Standing, state::record};
use crate::{
    community::lists::{SignedLists, tag},
    kinds::{PUT_USER, REMOVE_USER, ROOM_LISTS},
    node::Node,
};

/// The rooms with the changes of one write turn so far.
pub(crate) struct RoomDraft<'n> {
    node: &'n Node,
    /// The rooms before the turn.
    known: &'n Rooms,
    /// The relay's own keys.
    keys: &'n Keys,
    pub(crate) now: i64,
    /// The rooms that the draft has touched, with its edits applied.
    changed: BTreeMap<String, Arc<Room>>,
    /// The number of rooms that count towards `rooms.max`.
    pub(crate) rooms: usize,
    /// The number of the last record.
    records: u64,
    /// The events that [`finish`](Self::finish) removes from the store.
    erased: Vec<EventId>,
    /// The rooms whose lists are signed even if they are unchanged, such as hidden ones with a new member.
    renewed: BTreeSet<String>,
}

impl<'n> RoomDraft<'n> {
    /// Begins with every change that any node has committed. The turn excludes further changes.
    pub(crate) async fn begin(node: &'n Node, _: &mut Turn<'_>) -> Result<Self, TurnError> {
        let keys = node.own_signer().await?.keys();
        let known = node.part::<Rooms>();
        known.read(node).await?;
        let (rooms, records) = known.sizes();
        Ok(Self {
            node,
            known,
            keys,
            now: node.clock.now(),
            changed: BTreeMap::new(),
            rooms,
            records,
            erased: Vec::new(),
            renewed: BTreeSet::new(),
        })
    }

    /// Returns a room with the draft's edits.
    pub(crate) fn get(&self, id: &str) -> Option<Arc<Room>> {
        self.changed.get(id).cloned().or_else(|| self.known.get(id))
    }

    /// Adds a room to the draft, so that [`finish`](Self::finish) checks its lists.
    pub(crate) fn touch(&mut self, id: &str) -> &mut Arc<Room> {
        self.changed.entry(id.to_owned()).or_insert_with(|| {
            let known = self.known.get(id);
            self.rooms += usize::from(known.is_none());
            known.unwrap_or_default()
        })
    }

    /// Gives the lists of a touched room a new date.
    pub(super) fn renew_lists(&mut self, id: &str) {
        self.renewed.insert(id.to_owned());
    }

    /// Applies edits, and returns their record. The record must be stored before every event that depends on
    /// the edits.
    pub(crate) fn edit(&mut self, edits: Edits) -> Arc<Event> {
        self.record(edits, None)
    }

    /// Like [`edit`](Self::edit), for a repair. It reopens the damaged rooms that the edits name. `lost` is the
    /// number of records ever lost, which the new record declares as replaced.
    pub(super) fn repair(&mut self, edits: Edits, lost: u64) -> Arc<Event> {
        for (id, _) in &edits {
            Arc::make_mut(self.touch(id)).is_damaged = false;
        }
        self.record(edits, Some(lost))
    }

    /// Signs the next record, and applies its edits to the draft.
    fn record(&mut self, edits: Edits, lost: Option<u64>) -> Arc<Event> {
        self.records += 1;
        let record = record(self.keys, self.records, lost, &edits, self.now);

        for (id, edit) in edits {
            if let Edit::Erase(erased) = &edit {
                self.erased.extend(EventId::from_hex(erased));
            }

            // A new member of a hidden room has never seen its lists, so they are sent again.
            if let Edit::Person(key, person) = &edit
                && let Some((key, room)) = PublicKey::from_hex(key).zip(self.get(&id))
                && room.is(Flag::Hidden)
                && room.rank(&key) == Rank::Stranger
                && person.standing == Standing::Member
            {
                self.renewed.insert(id.clone());
            }

            Arc::make_mut(self.touch(&id)).apply(edit);
        }
        Arc::new(record)
    }

    /// Signs a notice for each edit of a member. `cause` is the event that led to the edits. If it already has the
    /// notice's kind and date, it serves as the notice, and none is signed.
    pub(crate) fn confirm(&self, edits: &Edits, cause: &Event) -> Vec<Arc<Event>> {
        let confirm = |(id, edit): &(String, Edit)| {
            let Edit::Person(key, person) = edit else {
                return None;
            };
            let kind = if person.standing == Standing::Member {
                PUT_USER
            } else {
                REMOVE_USER
            };
            let tags = [tag(["h", id]), [tag(["p", key]), person.roles.clone()].concat()];
            ((kind, person.dated) != (cause.kind(), cause.created_at()))
                .then(|| Arc::new(self.keys.sign(kind, person.dated, &tags, "")))
        };
        edits.iter().filter_map(confirm).collect()
    }

    /// Removes the erased events, and signs each list that differs from the state. Returns the kind and room
    /// of each such list.
    pub(crate) async fn finish(mut self, turn: &mut Turn<'_>) -> Result<Vec<(u16, String)>, TurnError> {
        // Keep the lists of a damaged room unchanged, because a repair rebuilds the room from them.
        self.changed.retain(|_, room| !room.is_damaged);
        if self.changed.is_empty() {
            return Ok(Vec::new());
        }

        let own: PublicKey = self.keys.public();
        let filter = Filter::default()
            .kinds(ROOM_LISTS)
            .tag('d', self.changed.keys().map(String::as_str));
        let signed = SignedLists::read(&*self.node.store, own, filter).await?;

        // A deleted room has no lists, so its stored ones are removed too.
        let is_deleted = |list: &&Event| {
            self.changed
                .get(list.identifier())
                .is_some_and(|room| room.about.is_deleted)
        };
        self.erased
            .extend(signed.events().filter(is_deleted).map(Event::id));
        if !self.erased.is_empty() {
            turn.delete(self.erased).await?;
        }

        let mut lists: Vec<_> = self
            .changed
            .iter()
            .flat_map(|(id, room)| room.lists(id))
            .collect();
        lists.retain(|list| !signed.has(list) || self.renewed.contains(&list.name));
        signed.replace(turn, self.keys, &lists, self.now).await?;
        Ok(lists.into_iter().map(|list| (list.kind, list.name)).collect())
    }
}
