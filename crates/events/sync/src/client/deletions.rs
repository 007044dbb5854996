//! Notices the stored events whose deletion requests a client may have missed (SYNC-03).
//!
//! The client subscribes to the relay's new deletion requests, and discards those that delete nothing in its store.

use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::Client;
use crate::withdrawals::is_deletable;

impl Client {
    /// Plans a lookup for a newly stored event that did not come from this relay, if the client may have missed its
    /// deletion request.
    pub(crate) fn note_arrival(&mut self, downloads: &[Filter], event: &Event) {
        if self.following.from_relay.has(event.id())
            || !is_deletable(event.kind())
            || !downloads.iter().any(|filter| filter.matches(event))
        {
            return;
        }

        let time = event.created_at();
        let has_listened = self.listening_since.is_some_and(|since| since <= time);
        // The client may have missed the request if it was not listening yet when the event was created, or if it has
        // discarded a request of this owner. `discarded_authors` is a set of ids, so the public key is wrapped as one.
        if !has_listened || self.discarded_authors.has(EventId(event.owner().0)) {
            let (oldest, newest) = self.checkpoint.unchecked.unwrap_or((time, time));
            self.checkpoint.unchecked = Some((oldest.min(time), newest.max(time)));
        }
    }

    /// Remembers the author of a discarded request, so that `note_arrival` plans a lookup if its target is stored later.
    pub(crate) fn note_discarded(&self, request: &Event) {
        self.discarded_authors.add(EventId(request.pubkey().0));
    }
}
