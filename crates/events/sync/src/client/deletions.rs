//! Notices the stored events whose deletion requests a client may have missed (SYNC-03).
//!
//! The client subscribes to the relay's new deletion requests, and discards those that delete nothing in its store.

use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::Client;
use crate::{
    Seen,
    withdrawals::{is_deletable, requests_for},
};

/// A client's subscription for deletion requests, and what it may have missed.
#[derive(Default)]
pub(crate) struct DeletionWatch {
    pub(crate) filter: Option<Filter>,
    /// The relay's reason, if it has refused the subscription.
    pub(crate) refusal: Option<String>,
    /// The time from which the mirror sees all deletion requests for its filters.
    pub(super) listening_since: Option<i64>,
    /// The authors of the deletion requests that were discarded because they deleted nothing. If an event of such an
    /// author is stored later, its deletion requests are looked up.
    discarded_authors: Seen,
}

impl DeletionWatch {
    pub(super) fn unrefused_filter(&self) -> Option<&Filter> {
        self.filter.as_ref().filter(|_| self.refusal.is_none())
    }

    /// Makes the next `watch_deletions_of` treat its filter as new, so that a refused one is tried again.
    pub(super) fn forget_filter(&mut self) {
        self.filter = None;
    }
}

impl Client {
    /// Sets the filter for the deletion requests of these downloads. A new filter starts without a refusal.
    pub(super) fn watch_deletions_of(&mut self, downloads: &[Filter]) {
        let filter = requests_for(downloads);
        if filter == self.deletions.filter {
            return;
        }
        if self.deletions.refusal.take().is_some() {
            // Deletions may have been missed during the refusal, so they are looked up for events of all dates.
            self.coverage.pending_lookup_range = Some((0, i64::MAX));
        }
        self.deletions.listening_since = None;
        self.deletions.filter = filter;
    }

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
        let has_listened = self.deletions.listening_since.is_some_and(|since| since <= time);
        // The client may have missed the request if it was not listening yet when the event was created, or if it has
        // discarded a request of this owner. `discarded_authors` is a set of ids, so the public key is wrapped as one.
        if !has_listened || self.deletions.discarded_authors.has(EventId(event.owner().0)) {
            let (oldest, newest) = self.coverage.pending_lookup_range.unwrap_or((time, time));
            self.coverage.pending_lookup_range = Some((oldest.min(time), newest.max(time)));
        }
    }

    /// Remembers the author of a discarded request, so that `note_arrival` plans a lookup if its target is stored later.
    pub(crate) fn note_discarded(&self, request: &Event) {
        self.deletions.discarded_authors.add(EventId(request.pubkey().0));
    }
}
