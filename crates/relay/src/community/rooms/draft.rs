//! Collects the changes of rooms within one write turn, and signs the relay's records, notices and lists for them
//! (RELAY-57).
//!
//! A draft copies each room that it changes. The node's own state changes only when the records have been committed, so
//! a draft whose turn rolls back leaves nothing behind.
//!
//! A caller begins a draft, calls [`RoomDraft::sign_record`] and stores the result, and then calls
//! [`RoomDraft::finish`] before it commits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use esker_events::{Turn, TurnError};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys, PublicKey};

use super::{Edit, Edits, Flag, Rank, Room, Rooms, Standing, state::sign_record};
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
    keys: &'n Keys,
    /// The time at which the draft began, in Unix seconds. It dates the records and lists.
    pub(crate) now: i64,
    /// The rooms that the draft has touched, with its edits applied.
    changed: BTreeMap<String, Arc<Room>>,
    /// The number of rooms that count towards `rooms.max`, including the draft's new ones.
    pub(crate) room_count: usize,
    last_record_number: u64,
    /// The events that [`finish`](Self::finish) removes from the store.
    deleted_events: Vec<EventId>,
    /// The rooms whose lists are signed even if they are unchanged, such as hidden ones with a new member.
    renewed: BTreeSet<String>,
}

impl<'n> RoomDraft<'n> {
    /// Begins a draft, after reading every record that any node has committed. The unused `Turn` proves that the caller
    /// holds the turn, so no further record can appear.
    pub(crate) async fn begin(node: &'n Node, _: &mut Turn<'_>) -> Result<Self, TurnError> {
        let keys = node.own_signer().await?.keys();
        let known = node.part::<Rooms>();
        known.read(node).await?;

        Ok(Self {
            node,
            known,
            keys,
            now: node.clock.now(),
            changed: BTreeMap::new(),
            room_count: known.count_towards_limit(),
            last_record_number: known.last_record_number(),
            deleted_events: Vec::new(),
            renewed: BTreeSet::new(),
        })
    }

    /// Returns a room with the draft's edits.
    pub(crate) fn get(&self, id: &str) -> Option<Arc<Room>> {
        self.changed.get(id).cloned().or_else(|| self.known.get(id))
    }

    /// Adds a room to the draft, so that [`finish`](Self::finish) checks its lists, and returns the draft's copy. An
    /// unknown id creates an empty room.
    pub(crate) fn touch(&mut self, id: &str) -> &mut Arc<Room> {
        self.changed.entry(id.to_owned()).or_insert_with(|| {
            let known = self.known.get(id);
            self.room_count += usize::from(known.is_none());
            known.unwrap_or_default()
        })
    }

    /// Makes `finish` sign the lists of a touched room with a new date, even if they are unchanged.
    pub(super) fn renew_lists(&mut self, id: &str) {
        self.renewed.insert(id.to_owned());
    }

    /// Applies edits, and returns their record. The record must be stored before every event that depends on
    /// the edits.
    pub(crate) fn sign_record(&mut self, edits: Edits) -> Arc<Event> {
        self.record(edits, None)
    }

    /// Like [`sign_record`](Self::sign_record), for a repair. It reopens the damaged rooms that the edits name. `lost`
    /// is the number of records that were ever lost, which the new record declares repaired.
    pub(super) fn repair(&mut self, edits: Edits, lost: u64) -> Arc<Event> {
        for (id, _) in &edits {
            Arc::make_mut(self.touch(id)).is_damaged = false;
        }
        self.record(edits, Some(lost))
    }

    /// Signs the next record, and applies its edits to the draft.
    fn record(&mut self, edits: Edits, lost: Option<u64>) -> Arc<Event> {
        self.last_record_number += 1;
        let record = sign_record(self.keys, self.last_record_number, lost, &edits, self.now);

        for (id, edit) in edits {
            if let Edit::Erase(deleted_events) = &edit {
                self.deleted_events.extend(EventId::from_hex(deleted_events));
            }

            // Only members can read the lists of a hidden room, so they are signed again for a new member.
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

    /// Signs a *notice* for each edit of a member: a `PUT_USER` or `REMOVE_USER`. Clients learn a key's membership from
    /// the newest notice about it. If `cause`, the event that led to the edits, already has the notice's kind and date,
    /// it serves as the notice.
    pub(crate) fn sign_notices(&self, edits: &Edits, cause: &Event) -> Vec<Arc<Event>> {
        let notice = |(id, edit): &(String, Edit)| {
            let Edit::Person(key, person) = edit else {
                return None;
            };
            let kind = if person.standing == Standing::Member {
                PUT_USER
            } else {
                REMOVE_USER
            };
            // The tags are `["h", room]` and `["p", key, roles…]`.
            let tags = [tag(["h", id]), [tag(["p", key]), person.roles.clone()].concat()];
            ((kind, person.last_notice_at) != (cause.kind(), cause.created_at()))
                .then(|| Arc::new(self.keys.sign(kind, person.last_notice_at, &tags, "")))
        };
        edits.iter().filter_map(notice).collect()
    }

    /// Removes the erased events, and replaces each stored list that differs from its room in the draft. Returns the
    /// kind and the room's id of each replaced list.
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
        self.deleted_events
            .extend(signed.events().filter(is_deleted).map(Event::id));
        if !self.deleted_events.is_empty() {
            turn.delete(self.deleted_events).await?;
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
