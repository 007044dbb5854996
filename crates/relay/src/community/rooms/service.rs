//! The background services of rooms (RELAY-56). They keep a node's state current, assign the audiences of
//! older events, and remove the events of purged rooms.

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

/// The shortest time between two checks for purged rooms. The delay is harmless, because their events are hidden.
const PAUSE: Duration = Duration::from_secs(1);

/// The seconds between two checks for deleted rooms whose undo period is over, while nothing else changes.
const EXPIRY_INTERVAL: i64 = 600;

/// Registers the observer that applies each commit's records, and returns the services.
pub(crate) fn services(node: &Arc<Node>) -> [Service; 3] {
    let observer = Arc::downgrade(node);
    let observing = Observing::new(&node.store, move |changes| {
        if let Some(node) = observer.upgrade() {
            node.part::<Rooms>().observe(changes);
        }
    });

    let follow = Service::on_every_node("rooms", move |node| {
        // This moves `observing` into the closure. Dropping it unregisters the observer, so that ends with the service.
        let _ = &observing;
        follow(node)
    });

    let audiences = Service::on_every_node("audiences", assign).prepared(async |node| {
        // A relay on a full disk or a standby must still start. The service then reports the failure.
        let _failed = node.part::<Rooms>().assign_audiences(&node).await;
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

/// Waits until the relay uses rooms, and then assigns audiences to the events that are already stored.
async fn assign(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    let mut swaps = node.swaps();
    while !rooms.may_hide_events(&node.settings()) {
        tokio::select! {
            changed = news.changed() => changed?,
            changed = swaps.changed() => changed?,
        }
    }
    Ok(rooms.assign_audiences(&node).await?)
}

/// Purges the rooms whose undo period is over, and removes the events of all purged rooms.
async fn remove_purged(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    // The purged rooms that this loop has dealt with. The state's list of purged rooms normally only grows, so this is
    // a prefix of it.
    let mut cleared = Vec::new();
    let mut swaps = node.swaps();

    loop {
        let next_check = node.clock.now().saturating_add(EXPIRY_INTERVAL);
        deletion::purge_expired(&node).await?;

        // A fail-over can lose records, and so change the list. Start again unless the last cleared room is still at
        // its index.
        let last_index = cleared.len().saturating_sub(1);
        if rooms.purged_from(last_index).first() != cleared.last() {
            cleared.clear();
        }

        // The state of a damaged room is uncertain, so its events stay.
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
