//! Lets an operator on any node restart a service, which ends its back-off (RELAY-268).

use esker_coord_runtime::{Error, RECONNECTED};
use esker_nostr::hex;
use sha2::{Digest as _, Sha256};

use crate::node::Node;

/// A service's name may be too long for a channel.
fn channel(service: &str) -> String {
    format!("relay.restart.{}", hex::encode(&Sha256::digest(service)[..8]))
}

/// Asks the node that runs a service to start it again.
pub(crate) async fn request(node: &Node, service: &str) -> Result<(), Error> {
    node.coordination.notify(&channel(service), "").await
}

/// Returns at the next request. If the store cannot pass requests on, it never returns.
pub(super) async fn requested(node: &Node, service: &str) {
    match node.coordination.listen(&channel(service)).await {
        Ok(mut wakes) => {
            while let Some(wake) = wakes.recv().await {
                if wake.channel != RECONNECTED {
                    return;
                }
            }
        }
        Err(error) => tracing::warn!(service, error = error.report(), "cannot listen for restarts"),
    }
    std::future::pending::<()>().await;
}
