//! Keeps the members of groups up to date with the contact lists in the store (RELAY-27).

use std::{sync::Arc, time::Duration};

use esker_events_api::{Change, Observing};
use esker_nostr::{EventFields, kind};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{Service, ServiceError};
use crate::node::Node;

/// The pause after reading the contact lists is this many times as long as the reading. A large group whose
/// lists change all the time then takes a bounded share of a core.
const REST_FACTOR: u32 = 10;
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn service() -> Service {
    Service::on_every_node("groups", follow_if_needed)
}

/// Follows the contact lists whenever the configuration has a group that depends on them.
async fn follow_if_needed(node: Arc<Node>) -> Result<(), ServiceError> {
    loop {
        // A relay without such groups observes nothing.
        let settings = node.wait_for(|settings| {
            settings
                .rules
                .groups
                .iter()
                .any(|group| !group.follows_of.is_empty())
        });
        let rules = Arc::clone(&settings.await.rules);

        // A reloaded configuration may have other groups, so the loop then starts again.
        tokio::select! {
            failed = follow(&node) => failed?,
            _ = node.wait_for(|settings| !Arc::ptr_eq(&settings.rules, &rules)) => {}
        }
    }
}

/// Reads the contact lists again after each commit that may change a group.
async fn follow(node: &Arc<Node>) -> Result<(), ServiceError> {
    let changed = Arc::new(Notify::new());
    let observer = Arc::clone(node);
    let notify = Arc::clone(&changed);
    let _observing = Observing::new(&node.store, move |changes| {
        let settings = observer.settings();
        // A change matters if it stores the contact list of a key whose follows count, or removes a list that was read.
        let matters = |change: &Change| match change {
            Change::Accepted(new) => {
                new.event.kind() == kind::CONTACTS && settings.reads_list_of(&new.event.pubkey())
            }
            Change::Removed(removal) => settings.has_read(&removal.id),
        };
        // An empty list of changes announces a fail-over of the database, after which any list may differ.
        if changes.is_empty() || changes.iter().any(matters) {
            notify.notify_one();
        }
    });

    loop {
        let began = Instant::now();
        // If the members have changed, the observer may have ignored the list of a new member meanwhile, so the loop
        // reads the lists once more without waiting.
        let has_changed = node.resolve_groups().await?;
        sleep(SHORTEST_PAUSE.max(REST_FACTOR * began.elapsed())).await;
        if !has_changed {
            changed.notified().await;
        }
    }
}
