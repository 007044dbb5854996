//! Ends the memberships whose time is over, and signs the relay's lists after a change of its configuration
//! (RELAY-54, 97).

use std::sync::Arc;

use super::{Service, ServiceError, retention::set_back};
use crate::{node::Node, settings::Settings};

const LAPSES_PER_TURN: usize = 1000;

/// The seconds after which a node checks again. Another node may have had a wrong clock, or no space for the
/// lists.
const PAUSE: i64 = 600;

/// Returns the service. It runs on every node, so that no membership outlasts its time while the nodes choose
/// a leader. `prepared` also ends the due memberships once before the node serves clients.
pub(crate) fn service() -> Service {
    Service::on_every_node("members", watch_memberships)
        .prepared(async |node| end_due_memberships(&node).await)
}

/// Ends the memberships that are due. A relay that signs lists takes at least one turn, which also updates
/// those lists.
async fn end_due_memberships(node: &Node) -> Result<(), ServiceError> {
    let now = node.clock.now();
    // This flag forces the first turn, even if no membership is due.
    let mut is_needed = node.signs_lists();
    let early = node.settings().early_lapses(now);
    while std::mem::take(&mut is_needed) || node.settings().lapses_at(now).next().is_some() {
        let records =
            |settings: &Settings| Ok(settings.lapses_at(now).take(LAPSES_PER_TURN).flatten().collect());
        node.change_in_turn(records).await?;
    }
    Ok(node.extensions.membership.reinstate(node, early).await?)
}

/// Checks again when the configuration is reloaded, the next end of a membership changes or comes due, `PAUSE`
/// has passed, or the clock is set back.
async fn watch_memberships(node: Arc<Node>) -> Result<(), ServiceError> {
    let next_end = |settings: &Settings| settings.stored.membership_ends.next_end();
    loop {
        // A reload of the configuration replaces this `Arc`, so comparing pointers detects it.
        let rules = Arc::clone(&node.settings().rules);
        let now = node.clock.now();
        end_due_memberships(&node).await?;

        let end = next_end(&node.settings());
        tokio::select! {
            _ = node.wait_for(|settings| !Arc::ptr_eq(&settings.rules, &rules) || next_end(settings) != end) => {}
            () = node.clock.sleep_until(now.saturating_add(PAUSE).min(end.unwrap_or(i64::MAX))) => {}
            () = set_back(&node.clock, now) => {}
        }
    }
}
