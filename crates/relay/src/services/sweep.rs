//! The removal of expired events (NIP-40).

use std::time::Duration;

use tokio::time::sleep;

use super::Service;

pub(crate) fn service() -> Service {
    Service::on_leader("expiry", async |node| {
        let period = Duration::from_secs(node.settings().fixed.limits.expiry_sweep_secs);
        loop {
            node.counters.expired.add(node.store.delete_expired().await?);
            sleep(period).await;
        }
    })
}
