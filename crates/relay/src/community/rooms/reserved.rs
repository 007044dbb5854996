//! Notices the events that a relay hides even if it has never had a room: sealed deletion requests (RELAY-280), and the
//! records of any relay's rooms (RELAY-281). A store without them is read without a guard.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use esker_events_api::{Change, Error, EventStore, audience::sealed};
use esker_nostr::{EventFields as _, Filter};

use crate::kinds::ROOM_RECORD;

/// Whether the store has had a sealed request or a record since the node started.
#[derive(Default)]
pub(super) struct ReservedEvents {
    has_sealed: AtomicBool,
    has_records: AtomicBool,
    is_loaded: AtomicBool,
}

impl ReservedEvents {
    pub(super) fn has_sealed(&self) -> bool {
        self.has_sealed.load(SeqCst)
    }

    pub(super) fn has_any(&self) -> bool {
        self.has_sealed() || self.has_records.load(SeqCst)
    }

    /// Searches the store, unless an earlier call has.
    pub(super) async fn load(&self, store: &dyn EventStore) -> Result<(), Error> {
        if !self.is_loaded.load(SeqCst) {
            let filter = Filter::default().kinds([ROOM_RECORD]).limit(1);
            let records = store.query([filter].into()).await?;
            self.has_records.fetch_or(!records.is_empty(), SeqCst);
            self.has_sealed.fetch_or(sealed::has_any(store).await?, SeqCst);
            self.is_loaded.store(true, SeqCst);
        }
        Ok(())
    }

    /// Notes the events of a commit. Returns `true` if it has the first reserved one.
    pub(super) fn observe(&self, changes: &[Change]) -> bool {
        let had_any = self.has_any();
        for change in changes {
            match change {
                Change::Accepted(new) if new.event.kind() == ROOM_RECORD => {
                    self.has_records.store(true, SeqCst);
                }
                Change::Accepted(new) if sealed::is_sealed(&new.event) => self.has_sealed.store(true, SeqCst),
                _ => {}
            }
        }
        !had_any && self.has_any()
    }
}
