//! The maintenance of rooms: a node's state after a fail-over, the audiences of older events, and the events of deleted rooms (RELAY-56).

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

/// The pause between two looks for deleted rooms. Nobody sees their events meanwhile.
const PAUSE: Duration = Duration::from_secs(1);

/// The seconds between two looks for deletions that can no longer be undone.
const EXPIRY_INTERVAL: i64 = 600;

pub(crate) fn services(node: &Arc<Node>) -> [Service; 3] {
    let observer = Arc::downgrade(node);
    let observing = Observing::new(&node.store, move |changes| {
        if let Some(node) = observer.upgrade() {
            node.part::<Rooms>().observe(changes);
        }
    });
    let follow = Service::on_every_node("rooms", move |node| {
        let _ = &observing;
        follow(node)
    });
    let audiences = Service::on_every_node("audiences", assign).prepared(async |node| {
        // A relay on a full disk or a standby must start all the same. The service says what is wrong.
        let _failed = node.part::<Rooms>().assign(&node).await;
        Ok(())
    });
    [follow, audiences, Service::on_leader("deleted rooms", clear)]
}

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

/// Has the stored events indexed by their rooms as soon as the relay hosts any.
async fn assign(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let (mut news, mut swaps) = (rooms.news.subscribe(), node.swaps());
    while !rooms.is_active(&node.settings()) {
        tokio::select! {
            changed = news.changed() => changed?,
            changed = swaps.changed() => changed?,
        }
    }
    Ok(rooms.assign(&node).await?)
}

async fn clear(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    let mut cleared = Vec::new();
    let mut swaps = node.swaps();
    loop {
        let next_look = node.clock.now().saturating_add(EXPIRY_INTERVAL);
        deletion::purge_expired(&node).await?;
        // A fail-over may have replaced the end of the list.
        let known = cleared.len().saturating_sub(1);
        if rooms.deleted_from(known).first() != cleared.last() {
            cleared.clear();
        }
        for id in rooms.deleted_from(cleared.len()) {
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
            () = node.clock.sleep_until(next_look) => {}
        }
    }
}

/// Removes a room's events, a page at a time. Its 9008 stays, and so do requests to withdraw.
async fn remove_events(node: &Node, id: &str) -> Result<(), ServiceError> {
    let stays = |kind| kind == DELETE_ROOM || is_withdrawal(kind);
    let mut pages = RoomEvents::new(&*node.store, id);
    while let Some(events) = pages.next().await? {
        let ids = events.iter().filter(|event| !stays(event.kind())).map(Event::id);
        node.store.delete([Filter::default().ids(ids)].into()).await?;
    }
    Ok(())
}
