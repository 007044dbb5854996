//! The removal of expired events (NIP-40).

use std::time::Duration;

use esker_events_api::Error;
use tokio::time::sleep;

use super::{
    removals::SuddenRemoval,
    timeline::{SLACK, Timeline},
};
use crate::{node::Node, services::Service, settings::Cause};

/// The seconds between two records with the number of events in the sweep's case.
const RECOUNT: i64 = 600;

pub(crate) fn service() -> Service {
    Service::on_leader("expiry", async |node| {
        let period = Duration::from_secs(node.settings().fixed.limits.expiry_sweep_secs);
        loop {
            node.counters.expired.add(sweep(&node).await?);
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
                // The authors of these events have vanished, so the events cannot move. Finishing those
                // removals clears the way.
                node.store.finish_removals().await?;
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
