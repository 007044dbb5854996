//! The background services of rooms (RELAY-56). They keep a node's state current, assign the audiences of
//! older events, and remove the events of purged rooms.
//!
//! A *room* is what NIP-29 calls a group. A *record* is a numbered event in which the relay signs a change of its
//! rooms, as a list of edits. An event's *audience* is the room under which the store files it: the room in its `h`
//! tag, or else the room of the event that it answers. A deleted room keeps its events, hidden, and can be brought
//! back until it is *purged*.
//!
//! `Rooms::news` signals each change of the rooms' state, and `Node::swaps` each change of the settings. The
//! *leader* is the one node of a relay that does the shared background work. A *fail-over* replaces the database by
//! a replica, which may lack the last records.

use std::{sync::Arc, time::Duration};

use esker_events_api::Observing;
use esker_nostr::{Event, EventFields, Filter};
use tokio::time::sleep;

use super::{RoomEvents, Rooms, deletion};
use crate::{
    kinds::DELETE_ROOM,
    node::Node,
    services::{Service, ServiceError},
    settings::is_withdrawal,
};

/// The pause between two checks for purged rooms. Nobody sees their events meanwhile.
const PAUSE: Duration = Duration::from_secs(1);

/// The seconds between two checks for deletions that can no longer be undone.
const EXPIRY_INTERVAL: i64 = 600;

/// Registers the observer that applies each committed record, and returns the three services.
pub(crate) fn services(node: &Arc<Node>) -> [Service; 3] {
    let observer = Arc::downgrade(node);
    let observing = Observing::new(&node.store, move |changes| {
        if let Some(node) = observer.upgrade() {
            node.part::<Rooms>().observe(changes);
        }
    });

    let follow = Service::on_every_node("rooms", move |node| {
        // The service owns the observer, so both end together.
        let _ = &observing;
        follow(node)
    });

    // `prepared` makes a first attempt before the node serves clients.
    let audiences = Service::on_every_node("audiences", assign).prepared(async |node| {
        // A relay on a full disk or a standby must still start. The service then reports the failure.
        let _failed = node.part::<Rooms>().assign(&node).await;
        Ok(())
    });

    [
        follow,
        audiences,
        Service::on_leader("deleted rooms", remove_purged),
    ]
}

/// Reads the records from the store whenever the observer has missed one, as happens in a fail-over.
async fn follow(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    loop {
        if rooms.is_behind() {
            rooms.read(&node).await?;
        }
        news.changed().await?;
    }
}

/// Assigns the stored events to their rooms, as soon as the relay hosts any.
async fn assign(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    let mut swaps = node.swaps();
    while !rooms.is_active(&node.settings()) {
        tokio::select! {
            changed = news.changed() => changed?,
            changed = swaps.changed() => changed?,
        }
    }
    Ok(rooms.assign(&node).await?)
}

/// Purges the rooms whose undo period is over, and removes the events of all purged rooms.
async fn remove_purged(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    // The purged rooms whose events are removed. It is a prefix of the state's list of purged rooms, which normally
    // only grows.
    let mut cleared = Vec::new();
    let mut swaps = node.swaps();

    loop {
        let next_check = node.clock.now().saturating_add(EXPIRY_INTERVAL);
        deletion::purge_expired(&node).await?;

        // Check that the list still has the last cleared room in the same place. If a fail-over has changed that,
        // start again.
        let known = cleared.len().saturating_sub(1);
        if rooms.purged_from(known).first() != cleared.last() {
            cleared.clear();
        }

        for id in rooms.purged_from(cleared.len()) {
            if rooms
                .get(&id)
                .is_some_and(|room| room.is_purged() && !room.is_damaged)
            {
                remove_events(&node, &id).await?;
            }
            cleared.push(id);
        }

        sleep(PAUSE).await;
        tokio::select! {
            changed = news.changed() => changed?,
            changed = swaps.changed() => changed?,
            () = node.clock.sleep_until(next_check) => {}
        }
    }
}

/// Removes a room's events, a page at a time. The event that deleted the room stays, and so do deletion
/// requests and requests to vanish.
async fn remove_events(node: &Node, id: &str) -> Result<(), ServiceError> {
    let stays = |kind| kind == DELETE_ROOM || is_withdrawal(kind);
    let mut pages = RoomEvents::new(&*node.store, id);
    while let Some(events) = pages.next().await? {
        let ids = events.iter().filter(|event| !stays(event.kind())).map(Event::id);
        node.store.delete([Filter::default().ids(ids)].into()).await?;
    }
    Ok(())
}
