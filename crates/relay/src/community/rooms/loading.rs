//! Rebuilds the rooms from all their records, and closes the rooms that a damaged or missing record may have
//! changed (RELAY-101).
//!
//! To *close* a room is to mark it as damaged. That is the safe choice, because a lost record may have removed a member
//! or made the room private.
//!
//! Records are numbered from 1 without gaps, and the id of each is its checksum. So the number of lost records is the
//! highest number minus the records that can be applied. A repair writes a record that accepts the losses so far, and
//! only later losses close rooms.
//!
//! A room's lists commit with its records, so a stored list that differs from the rebuilt room shows that this room has
//! lost a record.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use esker_events_api::{Error, EventStore, Pager, Query};
use esker_nostr::{Canonical, Event, EventFields, Filter, PublicKey};
use serde::de::IgnoredAny;

use super::state::{RoomsState, number_of};
use crate::{
    community::lists::SignedLists,
    kinds::{ROOM_LISTS, ROOM_RECORD},
    node::{DamagedEvent, Node},
};

/// Parses an event. Returns `None` if it is damaged: `Event::parse` also checks that the id is the event's hash.
pub(super) fn intact(json: &Bytes) -> Option<Event> {
    Event::parse(json).ok()
}

/// Calls `each` with the JSON of every record, the newest first.
pub(super) async fn each_record(store: &dyn EventStore, mut each: impl FnMut(Bytes)) -> Result<(), Error> {
    let mut pager = Pager::unbudgeted(Query::new([Filter::default().kinds([ROOM_RECORD])]));
    while let Some(page) = pager.page(store).await? {
        page.events.into_iter().for_each(&mut each);
    }
    Ok(())
}

/// Returns the number of records in the store's statistics. That includes a record whose kind is damaged,
/// which no query finds.
async fn count_records(store: &dyn EventStore) -> Result<u64, Error> {
    let kinds = store.stats().await?.kinds;
    Ok(kinds
        .iter()
        .find(|stats| stats.kind == ROOM_RECORD)
        .map_or(0, |stats| stats.events))
}

/// Rebuilds the state from the records that the relay has signed with the key `own`.
pub(super) async fn load(node: &Node, own: PublicKey) -> Result<RoomsState, Error> {
    let store = &*node.store;
    loop {
        let stored_records = count_records(store).await?;
        let mut state = replay(store, own, stored_records).await?;
        if state.unrepaired_records() == 0 {
            return Ok(state);
        }

        // Records seem to be lost. But a record that was committed between the reads of the count, the records and the
        // lists would also look like damage. So the loop starts over if the count has changed.
        let lists = SignedLists::read(store, own, Filter::default().kinds(ROOM_LISTS)).await?;
        if count_records(store).await? == stored_records {
            close_rooms(&mut state, &lists, node.damaged_events().await?);
            return Ok(state);
        }
    }
}

/// Applies the intact records in the order of their numbers, and counts the lost ones.
async fn replay(store: &dyn EventStore, own: PublicKey, stored_records: u64) -> Result<RoomsState, Error> {
    let mut state = RoomsState::default();
    let mut records = BTreeMap::new();
    each_record(store, |json| match intact(&json) {
        Some(record) if record.pubkey() == own => drop(records.insert(number_of(&record), record)),
        Some(_) => state.foreign_records += 1,
        None => {}
    })
    .await?;

    let mut applied = 0;
    for record in records.into_values() {
        applied += u64::from(state.apply(&record));
    }

    // A damaged record at the end leaves no gap in the numbers, but the store still counts it. Records that
    // another relay key has signed are not part of the sequence.
    let own_records = stored_records.saturating_sub(state.foreign_records);
    state.last_number = state.last_number.max(own_records);
    state.lost_records = state.last_number.saturating_sub(applied);
    Ok(state)
}

/// Marks each room that a lost record may have changed as damaged. `damaged` has the store's damaged events of any
/// kind.
fn close_rooms(state: &mut RoomsState, lists: &SignedLists, damaged: Vec<DamagedEvent>) {
    // A damaged record may still show which rooms it has changed.
    let mut named = HashSet::new();
    for DamagedEvent { offset, first_bytes } in damaged {
        // A damaged event counts as a record if either its content or its kind still looks like a record's.
        let rooms = rooms_named_in(&first_bytes);
        if rooms.is_some() || Canonical::new(&first_bytes).kind() == ROOM_RECORD {
            state.damaged_offsets.push(offset);
        }
        named.extend(rooms.into_iter().flatten());
    }

    // A room that has lists but no state has lost all its records.
    for list in lists.events() {
        state.rooms.entry(list.identifier().to_owned()).or_default();
    }

    // A room is closed if a damaged record names it, if it is deleted but still has lists, or if its stored lists
    // differ from those that its rebuilt state demands.
    for (id, room) in &mut state.rooms {
        let expected = room.lists(id);
        let has_wrong_deletion = room.about.is_deleted && lists.has_name(id);
        if named.contains(id) || has_wrong_deletion || !expected.iter().all(|list| lists.has(list)) {
            Arc::make_mut(room).is_damaged = true;
        }
    }

    let closed = state.rooms.values().filter(|room| room.is_damaged).count();
    tracing::error!(
        records = state.unrepaired_records(),
        closed_rooms = closed,
        "records of rooms are damaged or missing; run `esker check`"
    );
}

/// Returns the ids of the rooms in a damaged record, or `None` if its content cannot be parsed as edits.
fn rooms_named_in(json: &Bytes) -> Option<Vec<String>> {
    let event: serde_json::Value = serde_json::from_slice(json).ok()?;
    let edits: Vec<(String, IgnoredAny)> = serde_json::from_str(event["content"].as_str()?).ok()?;
    Some(edits.into_iter().map(|(id, _)| id).collect())
}
