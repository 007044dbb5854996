//! Tells running uploads from those of a node that has crashed (RELAY-176).
//!
//! The node of a running upload keeps writing a new random number, the *heartbeat*, into its reservation. The leader
//! treats an upload as abandoned once its heartbeat has stopped changing.

use std::{collections::HashMap, time::Duration};

use esker_events::TurnError;
use tokio::time::Instant;

use super::{
    Media,
    catalog::{CatalogEdit, Unreferenced},
};
use crate::node::Node;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which an unchanged heartbeat means that the node has crashed.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

impl Media {
    /// Marks this node's uploads as alive, with one commit for all of them.
    pub(super) async fn send_heartbeat(&self, node: &Node) -> Result<(), TurnError> {
        let names = self.running_reservations.lock().clone();
        if names.is_empty() {
            return Ok(());
        }
        let mut edit = CatalogEdit::begin(node).await?;
        for name in &names {
            if let Some(Some(reservation)) = edit.unreferenced.get_mut(name) {
                reservation.heartbeat = Some(fastrand::u32(..));
            }
        }
        edit.commit().await
    }
}

/// Each upload's latest heartbeat, and when the leader first saw it. The nodes' clocks need not agree.
#[derive(Default)]
pub(super) struct HeartbeatMonitor(HashMap<String, (u32, Instant)>);

impl HeartbeatMonitor {
    /// Notes which heartbeats have changed, and forgets the uploads that have ended.
    pub(super) fn observe(&mut self, unreferenced: &Unreferenced) {
        self.0 = unreferenced
            .iter()
            .filter_map(|(name, reservation)| {
                let heartbeat = reservation.as_ref()?.heartbeat?;
                let seen_at = match self.0.get(name) {
                    Some(&(previous, seen_at)) if previous == heartbeat => seen_at,
                    _ => Instant::now(),
                };
                Some((name.clone(), (heartbeat, seen_at)))
            })
            .collect();
    }

    /// Returns `true` if an upload's heartbeat has stopped. An upload that never had one does not time out.
    pub(super) fn has_timed_out(&self, name: &str) -> bool {
        self.0
            .get(name)
            .is_some_and(|(_, seen_at)| seen_at.elapsed() >= HEARTBEAT_TIMEOUT)
    }
}
