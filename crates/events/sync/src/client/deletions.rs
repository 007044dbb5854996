//! Finds the deletion requests for downloaded events (SYNC-03).
//!
//! A request has neither the kind nor the hashtags of its target, so the download filters miss it. The mirror
//! listens to the relay's new requests, and looks up older ones for the stored events.
//!
//! The store does not know where an event came from, so any event may be private. A lookup names only
//! the events that this relay has sent. For the others, it asks for their authors' requests.
//!
//! A *client* is an app's mirror of a relay, and a *task* is a unit of its catch-up. A *lookup* is a task that
//! reads stored events, and turns into tasks that request the deletions (NIP-09) which name them.

use std::collections::BTreeSet;

use esker_events_api::{Address, Targets, sums::PRIVATE};
use esker_nostr::{Canonical, Event, EventFields as _, EventId, Filter, kind};

use crate::{
    Direction, Error, Synchronisation,
    catch_up::{Purpose, Task},
    deletions::stored_targets,
};

/// The most ids, and the most addresses, that one lookup names.
const IDS_PER_LOOKUP: usize = 250;
const ADDRESSES_PER_LOOKUP: usize = 100;

/// The kinds of drafts: of articles (NIP-23), of listings (NIP-99) and of any event (NIP-37).
const DRAFTS: [u16; 3] = [30_024, 30_403, 31_234];
const DAY: i64 = 86_400;

/// The filter for all deletion requests that may concern the events of some filters.
/// Returns `None` if the filters match nothing that can be deleted.
pub(super) fn requests_for(downloads: &[Filter]) -> Option<Filter> {
    let requests = Filter::default().kinds([kind::DELETION]);
    let mut authors = Vec::new();
    for filter in downloads {
        if filter
            .kinds
            .as_ref()
            .is_none_or(|kinds| kinds.iter().copied().any(is_deletable))
        {
            match &filter.authors {
                Some(more) => authors.extend_from_slice(more),
                None => return Some(requests),
            }
        }
    }
    (!authors.is_empty()).then(|| requests.authors(authors))
}

fn is_deletable(kind: u16) -> bool {
    !kind::is_ephemeral(kind) && !matches!(kind, kind::DELETION | kind::VANISH)
}

/// The task that looks up the deletion requests for the stored events of a filter, from a time on.
pub(super) fn lookup_task(filter: &Filter, since: i64) -> Task {
    let unlimited = Filter {
        limit: None,
        ..filter.clone()
    };
    Task::new(unlimited, Direction::Down).with_purpose(Purpose::DeletionLookup { since })
}

/// The task that reads the deletion requests that match a filter.
pub(super) fn request_task(filter: Filter) -> Task {
    Task::new(filter, Direction::Down).with_purpose(Purpose::Deletions)
}

impl Synchronisation<'_> {
    /// Notes a newly stored event whose deletion the relay may already have.
    pub(crate) fn note_arrival(&mut self, event: &Event) {
        let is_from_relay = self.is_from_relay(event.id());
        let Some(client) = &mut self.client else { return };
        if is_from_relay
            || !is_deletable(event.kind())
            || !self.filters.iter().any(|filter| filter.matches(event))
        {
            return;
        }

        let time = event.created_at();
        let has_listened = client.listening_since.is_some_and(|since| since <= time);
        // The mirror may have missed the request: it was not listening yet when the event was created, or it has
        // discarded a request of this author. (`Seen` holds ids, so the key is wrapped as one.) `unchecked` is the
        // range of dates for the next lookup.
        if !has_listened || client.discarded_authors.has(EventId(event.owner().0)) {
            let (oldest, newest) = client.checkpoint.unchecked.unwrap_or((time, time));
            client.checkpoint.unchecked = Some((oldest.min(time), newest.max(time)));
        }
    }

    /// The tasks that replace a lookup: requests for its newest stored events, and a lookup for the rest.
    pub(crate) async fn expand_lookup(&mut self, filter: &Filter, since: i64) -> Result<Vec<Task>, Error> {
        self.store_arrived().await?;
        let newest = filter.clone().limit(IDS_PER_LOOKUP as u64);
        let mut events = self.store.query([newest].into()).await?;

        let mut tasks = Vec::new();
        if let Some(oldest) = events.get(IDS_PER_LOOKUP - 1) {
            // The limit may have cut through the oldest second.
            let second = Canonical::new(oldest).created_at();
            events = self.store.query([filter.clone().since(second)].into()).await?;
            tasks.push(lookup_task(&filter.clone().until(second - 1), since));
        }

        let filter_text = filter.to_string();
        let mut authors = BTreeSet::new();
        let mut oldest = i64::MAX;
        let mut ids = Vec::new();
        let mut addresses = Vec::new();
        let events = events.into_iter().flat_map(Event::from_canonical);
        for event in events.filter(|event| is_deletable(event.kind())) {
            if !self.is_from_relay(event.id()) {
                // Even the author of a draft or a message is a secret, unless the filter has named that key.
                let is_secret = DRAFTS.contains(&event.kind()) || PRIVATE.contains(&event.kind());
                if !is_secret || filter_text.contains(&event.owner().to_string()) {
                    authors.insert(event.owner());
                    oldest = oldest.min(event.created_at());
                }
                continue;
            }

            ids.push(event.id().to_string());
            addresses.extend(Address::of(&event).map(|address| address.to_string()));
            if kind::is_replaceable(event.kind()) {
                // The last colon of such an address is optional (STORE-D02).
                addresses.push(format!("{}:{}", event.kind(), event.pubkey()));
            }
        }

        // Rounding down to whole days hides the time of the oldest event from the relay. One more day allows for
        // wrong clocks.
        let since = since.max((oldest / DAY - 1) * DAY).max(0);
        if !authors.is_empty() {
            let requests = Filter::default().kinds([kind::DELETION]);
            tasks.push(request_task(requests.authors(authors).since(since)));
        }

        for (tag, values, most) in [('e', ids, IDS_PER_LOOKUP), ('a', addresses, ADDRESSES_PER_LOOKUP)] {
            for chunk in values.chunks(most) {
                let requests = Filter::default().kinds([kind::DELETION]);
                tasks.push(request_task(requests.tag(tag, chunk.iter().map(String::as_str))));
            }
        }
        Ok(tasks)
    }

    /// Returns `true` for a deletion request that a client has not asked for, and that deletes no event here.
    pub(crate) async fn is_unrelated_deletion(&mut self, event: &Event) -> Result<bool, Error> {
        if self.client.is_none()
            || event.kind() != kind::DELETION
            || self.filters.iter().any(|filter| filter.matches(event))
        {
            return Ok(false);
        }

        let targets = Targets::of(event);
        let mut stored = stored_targets(&*self.store, event, &targets).await?;
        if stored.is_empty() && !self.receiver.is_idle() {
            // The target may be among the events that have just arrived.
            self.store_arrived().await?;
            stored = stored_targets(&*self.store, event, &targets).await?;
        }
        if let Some(client) = &self.client
            && stored.is_empty()
        {
            client.discarded_authors.add(EventId(event.pubkey().0));
        }
        Ok(stored.is_empty())
    }
}
