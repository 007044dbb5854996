//! The upkeep of rooms: a node's state after a fail-over, and the events of deleted rooms (RELAY-56).

use std::{sync::Arc, time::Duration};

use esker_events_api::{Observing, Query};
use esker_nostr::{Canonical, EventFields, Filter, kind};
use tokio::time::sleep;

use super::Rooms;
use crate::{
    kinds::DELETE_ROOM,
    node::Node,
    services::{Service, ServiceError},
    settings::is_withdrawal,
};

/// The pause between two looks for deleted rooms. Nobody sees their events meanwhile.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) fn services(node: &Arc<Node>) -> [Service; 2] {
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
    [follow, Service::on_leader("deleted rooms", clear)]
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

async fn clear(node: Arc<Node>) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>();
    let mut news = rooms.news.subscribe();
    let mut cleared = Vec::new();
    loop {
        // A fail-over may have replaced the end of the list.
        let known = cleared.len().saturating_sub(1);
        if rooms.deleted_from(known).first() != cleared.last() {
            cleared.clear();
        }
        for id in rooms.deleted_from(cleared.len()) {
            if rooms
                .get(&id)
                .is_some_and(|room| room.about.is_deleted && !room.is_damaged)
            {
                remove_events(&node, &id).await?;
            }
            cleared.push(id);
        }
        sleep(PAUSE).await;
        news.changed().await?;
    }
}

/// Removes a room's events, a page at a time. Its 9008 stays, and so do requests to withdraw.
async fn remove_events(node: &Node, id: &str) -> Result<(), ServiceError> {
    let stays = |kind| matches!(kind, DELETE_ROOM | kind::GROUP_MESSAGE) || is_withdrawal(kind);
    let mut next = Some(Query::new([Filter::default().tag('h', [id])]));
    while let Some(query) = next {
        // The time budget is for the queries of clients.
        let page = node
            .store
            .page(Query {
                spent: Duration::ZERO,
                ..query
            })
            .await?;
        let events = page.events.iter().map(|json| Canonical::new(json));
        let ids = events
            .filter(|event| !stays(event.kind()))
            .map(|event| event.id());
        node.store.delete([Filter::default().ids(ids)].into()).await?;
        next = page.next;
    }
    Ok(())
}
