//! Brings events back from the quarantine, and lists the damaged ones.

use bytes::Bytes;
use esker_events_api::quarantine::Destination;
use esker_nostr::EventId;

use super::Node;
use crate::error::Error;

impl Node {
    /// Moves events from the quarantine back into the store, and returns how many the store took. It calls
    /// `announce_restoring`, so the last call must have an empty list.
    pub(crate) async fn restore_quarantined(&self, ids: Vec<EventId>) -> Result<u64, Error> {
        let _restoring = self.restore_lock.lock().await;
        self.announce_restoring(&ids).await?;
        match self.store.quarantine().filter(|_| !ids.is_empty()) {
            Some(quarantine) => Ok(quarantine.release(ids, Destination::Store).await?),
            None => Ok(0),
        }
    }

    /// Tells the parts of the state that these events are about to be stored again, and are not new. A last call
    /// with an empty list tells them that no more events follow.
    pub(crate) async fn announce_restoring(&self, ids: &[EventId]) -> Result<(), esker_events_api::Error> {
        for part in &self.extensions.parts {
            part.restoring(self, ids)
                .await
                .map_err(esker_events_api::Error::Engine)?;
        }
        Ok(())
    }

    /// The damaged events that this node's store has skipped: for each, its position in the store's change log and
    /// its first bytes.
    pub(crate) async fn damaged_events(&self) -> Result<Vec<(i64, Bytes)>, esker_events_api::Error> {
        match self.store.quarantine() {
            Some(quarantine) => quarantine.damaged().await,
            None => Ok(Vec::new()),
        }
    }
}
