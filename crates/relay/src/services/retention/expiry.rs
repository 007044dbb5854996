//! The removal of expired events (NIP-40).
//!
//! The leader sweeps the store for them at intervals. If the expiry may be due to a wrong clock, the removal is sudden,
//! and the event goes into the quarantine.

use std::time::Duration;

use esker_events_api::Error;
use tokio::time::sleep;

use super::{
    removals::SuddenRemoval,
    timeline::{SLACK, Timeline},
};
use crate::{node::Node, services::Service, settings::Cause};

/// The least seconds between two updates of the event count that operators see for the sweep's case.
const RECOUNT: i64 = 600;

pub(crate) fn service() -> Service {
    Service::on_leader("expiry", async |node| {
        let period = Duration::from_secs(node.settings().fixed.limits.expiry_sweep_secs);
        loop {
            node.counters.expired.add(sweep(&node).await?);
            // While the store is full, purge one case at a time.
            while let Some(purge) = node.reclaim_space().await? {
                node.carried_out(purge).await;
            }
            sleep(period).await;
        }
    })
}

/// Removes the expired events, and returns their number.
///
/// An event that is long overdue may not have expired at all, because the clock may be wrong. It goes into
/// the quarantine, and so does every expired event after a jump of the clock. The others are deleted.
pub(super) async fn sweep(node: &Node) -> Result<u64, Error> {
    let timeline = Timeline::advance(node).await?;
    let is_doubtful = timeline.has_jumped_within(node.settings().undo_seconds());
    // The events that have expired by then go into the quarantine.
    let until = if is_doubtful {
        timeline.now
    } else {
        timeline.now - SLACK
    };

    let mut removal = SuddenRemoval::new(node, Cause::Expiry);
    let mut removed = 0;
    if let Some(quarantine) = node.store.quarantine() {
        while let ids @ [_, ..] = &*quarantine.expired(until, 1000).await? {
            let held = removal.remove(ids).await?;
            if held == 0 {
                // The authors of these events have asked to vanish (NIP-62), so the events are hidden and wait
                // for deletion, and cannot move. Deleting them lets the next query find other events.
                node.store.finish_removals().await?;
                // If the same event is still first, the loop would make no progress.
                if quarantine.expired(until, 1).await?.first() == ids.first() {
                    break;
                }
            }
            removed += held;
        }
    }
    removal.finish(RECOUNT).await?;

    Ok(removed + node.store.delete_expired().await?)
}
