//! Reads all records of rooms, and closes the rooms that a damaged or missing record may have changed (RELAY-101).
//!
//! The id of a record is its checksum. The lists of a room commit with its records, so they show which room has lost one.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use esker_events_api::{Error, EventStore, Query, internal::Pager};
use esker_nostr::{Canonical, Event, EventFields, Filter, PublicKey};
use serde::de::IgnoredAny;

use super::state::{State, number_of};
use crate::{
    community::lists::SignedLists,
    kinds::{ROOM_LISTS, ROOM_RECORD},
    node::Node,
};

/// The event, if its id is the hash of its content.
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

/// The store counts a record whose kind is damaged, although no query finds it.
async fn stored(store: &dyn EventStore) -> Result<u64, Error> {
    let kinds = store.stats().await?.kinds;
    Ok(kinds
        .iter()
        .find(|stats| stats.kind == ROOM_RECORD)
        .map_or(0, |stats| stats.events))
}

pub(super) async fn load(node: &Node, own: PublicKey) -> Result<State, Error> {
    let store = &*node.store;
    loop {
        let counted = stored(store).await?;
        let mut state = replay(store, own, counted).await?;
        if state.lost <= state.given_up {
            return Ok(state);
        }
        let lists = SignedLists::read(store, own, Filter::default().kinds(ROOM_LISTS)).await?;
        // A commit in between would look like damage.
        if stored(store).await? == counted {
            close_rooms(&mut state, &lists, node.damaged().await?);
            return Ok(state);
        }
    }
}

/// Applies the intact records, and counts the others.
async fn replay(store: &dyn EventStore, own: PublicKey, counted: u64) -> Result<State, Error> {
    let mut state = State::default();
    let mut records = BTreeMap::new();
    each_record(store, |json| match intact(&json) {
        Some(record) if record.pubkey() == own => drop(records.insert(number_of(&record), record)),
        Some(_) => state.foreign += 1,
        None => {}
    })
    .await?;
    let mut applied = 0;
    for record in records.into_values() {
        applied += u64::from(state.apply(&record));
    }
    state.number = state.number.max(counted.saturating_sub(state.foreign));
    state.lost = state.number.saturating_sub(applied);
    Ok(state)
}

fn close_rooms(state: &mut State, lists: &SignedLists, damaged: Vec<(i64, Bytes)>) {
    let mut named = HashSet::new();
    for (offset, json) in damaged {
        let rooms = rooms_named_in(&json);
        if rooms.is_some() || Canonical::new(&json).kind() == ROOM_RECORD {
            state.damaged.push(offset);
        }
        named.extend(rooms.into_iter().flatten());
    }
    for list in lists.events() {
        state.rooms.entry(list.identifier().to_owned()).or_default();
    }
    for (id, room) in &mut state.rooms {
        let expected = room.lists(id);
        let was_deleted = room.about.is_deleted && lists.has_name(id);
        if named.contains(id) || was_deleted || !expected.iter().all(|list| lists.has(list)) {
            Arc::make_mut(room).is_damaged = true;
        }
    }
    let closed = state.rooms.values().filter(|room| room.is_damaged).count();
    tracing::error!(
        records = state.lost - state.given_up,
        closed_rooms = closed,
        "records of rooms are damaged or missing; run `esker check`"
    );
}

fn rooms_named_in(json: &Bytes) -> Option<Vec<String>> {
    let event: serde_json::Value = serde_json::from_slice(json).ok()?;
    let edits: Vec<(String, IgnoredAny)> = serde_json::from_str(event["content"].as_str()?).ok()?;
    Some(edits.into_iter().map(|(id, _)| id).collect())
}
