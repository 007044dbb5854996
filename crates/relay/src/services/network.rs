//! Keeps each node's copy of the owners' networks up to date (RELAY-244).

use std::{sync::Arc, time::Duration};

use esker_events_api::{Change, Observing, Reason};
use esker_nostr::{EventFields as _, kind};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{Service, ServiceError};
use crate::{kinds, node::Node, settings::Settings};

/// The pause between two checks for the lists that another process has fetched.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after reading the lists is this many times as long as the reading.
const REST_FACTOR: u32 = 4;

pub(crate) fn service() -> Service {
    Service::on_every_node("network", follow_if_trusted)
        .prepared(async |node| Ok(node.resolve_networks().await.map(drop)?))
}

/// Notifies `changed` of each commit that may change an owner's lists, or a follow list that a network uses.
pub(crate) fn observe_lists(node: &Arc<Node>, changed: &Arc<Notify>) -> Observing {
    let observer = Arc::clone(node);
    let changed = Arc::clone(changed);
    Observing::new(&node.store, move |changes| {
        let settings = observer.settings();
        let matters = |number, author| {
            let is_followed = || {
                settings
                    .networks
                    .values()
                    .any(|network| network.follows.contains(&author))
            };
            kinds::PROFILE_AND_LISTS.contains(&number) && settings.is_member(&author)
                || number == kind::CONTACTS && is_followed()
        };
        let matters = |change: &Change| match change {
            Change::Accepted(new) => matters(new.event.kind(), new.event.pubkey()),
            // The newer version follows as a change of its own.
            Change::Removed(removal) if removal.reason == Reason::Replaced => false,
            // A removal by another process comes without the event.
            Change::Removed(removal) => removal.event.as_ref().is_none_or(|json| {
                let event = esker_nostr::Canonical::new(json);
                matters(event.kind(), event.pubkey())
            }),
        };
        // An empty list of changes announces a fail-over.
        if changes.is_empty() || changes.iter().any(matters) {
            changed.notify_one();
        }
    })
}

async fn follow_if_trusted(node: Arc<Node>) -> Result<(), ServiceError> {
    loop {
        // This drops the networks if a reload has turned them off.
        node.resolve_networks().await?;
        node.wait_for(|settings| settings.rules.personal.trust_network)
            .await;
        follow(&node).await?;
    }
}

/// Reads the lists again after each change, until the rules no longer trust the networks.
async fn follow(node: &Arc<Node>) -> Result<(), ServiceError> {
    let changed = Arc::new(Notify::new());
    let _observing = observe_lists(node, &changed);
    let inputs = |settings: &Settings| (settings.rules.personal.clone(), settings.owners());

    while node.settings().rules.personal.trust_network {
        let before = inputs(&node.snapshot());
        let began = Instant::now();
        let progress = node.resolve_networks().await?;
        sleep(REST_FACTOR * began.elapsed()).await;

        let has_progressed = async {
            while node.network_progress().await? == progress {
                sleep(POLL_INTERVAL).await;
            }
            Ok::<_, ServiceError>(())
        };
        tokio::select! {
            () = changed.notified() => {}
            _ = node.wait_for(|settings| inputs(settings) != before) => {}
            polled = has_progressed => polled?,
        }
    }
    Ok(())
}
