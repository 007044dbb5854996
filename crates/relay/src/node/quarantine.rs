//! Brings events back from the quarantine, and lists the damaged ones.

use bytes::Bytes;
use esker_events_api::quarantine::Destination;
use esker_nostr::EventId;

use super::Node;
use crate::error::Error;

/// An event that the store has skipped because it is damaged.
pub(crate) struct DamagedEvent {
    pub(crate) offset: i64,
    pub(crate) first_bytes: Bytes,
}

impl Node {
    /// Moves events from the quarantine back into the store, and returns how many the store took. Call
    /// [`finish_restoring_quarantined`](Self::finish_restoring_quarantined) after the last ones.
    pub(crate) async fn restore_quarantined(&self, ids: Vec<EventId>) -> Result<u64, Error> {
        let _restoring = self.restore_lock.lock().await;
        self.announce_restoring(&ids).await?;
        match self.store.quarantine() {
            Some(quarantine) => Ok(quarantine.release(ids, Destination::Store).await?),
            None => Ok(0),
        }
    }

    /// Like [`finish_restoring`](Self::finish_restoring), but first waits for the events that another task is moving out
    /// of the quarantine.
    pub(crate) async fn finish_restoring_quarantined(&self) -> Result<(), Error> {
        let _restoring = self.restore_lock.lock().await;
        Ok(self.finish_restoring().await?)
    }

    /// Tells the parts of the state that these events are about to be stored again, and are not new. Call
    /// [`finish_restoring`](Self::finish_restoring) once the last ones are stored.
    pub(crate) async fn announce_restoring(&self, ids: &[EventId]) -> Result<(), esker_events_api::Error> {
        for part in &self.extensions.parts {
            part.restoring(self, ids)
                .await
                .map_err(esker_events_api::Error::Engine)?;
        }
        Ok(())
    }

    /// Tells the parts of the state that all announced events are stored, and no more follow.
    pub(crate) async fn finish_restoring(&self) -> Result<(), esker_events_api::Error> {
        for part in &self.extensions.parts {
            part.restoring_finished(self)
                .await
                .map_err(esker_events_api::Error::Engine)?;
        }
        Ok(())
    }

    /// The damaged events that this node's store has skipped.
    pub(crate) async fn damaged_events(&self) -> Result<Vec<DamagedEvent>, esker_events_api::Error> {
        let Some(quarantine) = self.store.quarantine() else {
            return Ok(Vec::new());
        };
        let damaged = quarantine.damaged().await?.into_iter();
        Ok(damaged
            .map(|(offset, first_bytes)| DamagedEvent { offset, first_bytes })
            .collect())
    }
}
