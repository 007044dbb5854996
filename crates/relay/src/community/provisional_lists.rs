//! Replaces each provisional list by one with a later date, which clients accept (RELAY-113).
//!
//! Clients may ignore a [`PROVISIONAL`] list, so the leader signs it again when the clock allows.

use std::sync::Arc;

use esker_events_api::{Change, Observing};
use esker_nostr::{Event, EventFields, Filter};
use tokio::sync::Notify;

use super::lists::{AHEAD, PROVISIONAL, Tags};
use crate::{
    kinds::{MEMBERS, ROLE, ROOM_CREATORS, ROOM_LISTS, is_list},
    node::{Node, insert_own},
    services::{Service, ServiceError},
    settings::DAY,
    tags::owned,
};

pub(super) fn service() -> Service {
    Service::on_leader("lists", settle)
}

fn is_provisional(event: &Event) -> bool {
    is_list(event.kind()) && event.content() == PROVISIONAL
}

/// Waits until the oldest provisional list may get a later date, signs it again, and repeats.
async fn settle(node: Arc<Node>) -> Result<(), ServiceError> {
    node.wait_for(|settings| settings.rules.has_members || settings.rules.has_rooms)
        .await;

    let own = node.signer().await?.public_key();
    let news = Arc::new(Notify::new());
    let heard = Arc::clone(&news);
    let _observing = Observing::new(&node.store, move |changes| {
        let is_news = |change: &Change| matches!(change, Change::Accepted(accepted) if accepted.event.pubkey() == own && is_provisional(&accepted.event));
        if changes.iter().any(is_news) {
            heard.notify_one();
        }
    });

    let lists = Filter::default()
        .authors([own])
        .kinds(ROOM_LISTS.chain([MEMBERS, ROLE, ROOM_CREATORS]));
    // The first search goes back 30 days, because a command may have left a provisional list while no relay ran.
    let mut since = node.clock.now().saturating_sub(30 * DAY);
    loop {
        let now = node.clock.now();
        let stored = node.store.query([lists.clone().since(since)].into()).await?;
        let stored = stored.into_iter().flat_map(Event::from_canonical);
        let Some(oldest) = stored.filter(is_provisional).map(|list| list.created_at()).min() else {
            since = now;
            news.notified().await;
            continue;
        };

        // From this time on, the date `oldest + 1` is at most `AHEAD` seconds ahead.
        node.clock.sleep_until(oldest + 1 - AHEAD).await;
        sign_again(&node, lists.clone().since(oldest)).await?;
    }
}

/// Signs the provisional lists again that can be dated one second later without being too far ahead.
async fn sign_again(node: &Node, filter: Filter) -> Result<(), ServiceError> {
    let keys = node.signer().await?.keys();
    let mut turn = node.begin_short().await?;
    let due = turn.query([filter.until(node.clock.now() + AHEAD - 1)]).await?;

    // The new version has the same tags, and its empty content removes the provisional mark.
    let later = |list: &Event| {
        let tags: Tags = list.tags().map(owned).collect();
        Arc::new(keys.sign(list.kind(), list.created_at() + 1, &tags, ""))
    };
    insert_own(
        &mut turn,
        due.iter()
            .filter(|list| is_provisional(list))
            .map(later)
            .collect(),
    )
    .await?;
    Ok(turn.commit().await?)
}
