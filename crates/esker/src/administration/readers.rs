//! Finds out who may read a store's events, for the commands that pass events on or delete them.

use std::sync::Arc;

use esker_events_api::{EventStore, audience::held};
use esker_nostr::Filter;
use esker_relay::internal::{ROOM_RECORD, Readership};

use crate::{
    commands::serve::policies,
    config::Config,
    store::{self, Access, Purpose},
};

/// True if the configuration or the store has rooms, or the store has a held reply.
pub(crate) async fn has_rooms(config: &Config, events: &dyn EventStore) -> anyhow::Result<bool> {
    Ok(config.rooms.enabled || has_room_records(events).await? || held::count(events, 1).await? > 0)
}

pub(crate) async fn has_room_records(events: &dyn EventStore) -> anyhow::Result<bool> {
    let filter = Filter::default().kinds([ROOM_RECORD]).limit(1);
    if !events.query([filter].into()).await?.is_empty() {
        return Ok(true);
    }

    // A damaged index can lack rows without causing an error, so the statistics count too.
    let stats = events.stats().await;
    Ok(stats.is_ok_and(|stats| stats.kinds.iter().any(|row| row.kind == ROOM_RECORD)))
}

/// Reads who may read the events of an open store. It needs no more of the store than its events.
pub(crate) async fn readership(config: &Config, events: &Arc<dyn EventStore>) -> Readership {
    let mut settings = None;
    if store::has_coordination(config) {
        settings = store::open(config, Purpose::Coordination, Access::Read)
            .await
            .ok();
    }
    let coordination = settings
        .as_ref()
        .and_then(|store| store.coordination().ok().cloned());

    // A store that is too damaged to answer is assumed to have rooms.
    let may_have_rooms = has_room_records(&**events).await.unwrap_or(true);
    let readership = Readership::load(events, coordination, policies::setup(config), may_have_rooms).await;
    if let Some(store) = settings {
        store.close().await;
    }
    readership
}
